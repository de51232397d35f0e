//! A rebuilt log keeps every usable entry, and never passes for whole.

use bytes::Bytes;
use quorate_core::machine::NodeId;
use quorate_core::node::rebuild::Builder;
use quorate_core::node::{Body, Contact, RestRecord, StoreRecord};
use quorate_core::store::Founding;
use quorate_sim::{Rng, ensure, require};

use crate::fuzz::Mark;

const STORE: Founding = Founding { founder: NodeId([1; 32]), nonce: [1; 16] };

type Log = Vec<(u64, Body)>;

/// Returns a log, and the position of the record that identifies its store.
fn written(rng: &mut Rng, is_pruned: bool) -> (Log, u64) {
    let mut bodies = Vec::new();
    if rng.one_in(2) {
        // The empty store that the node had before it joined.
        let founding = Founding { nonce: [2; 16], ..STORE };
        bodies.push(Body::Founding { founding, contacts: Vec::new() });
    }
    let start = bodies.len() as u64;
    bodies.push(match is_pruned {
        true => Body::Rest(Box::new(RestRecord {
            founding: STORE,
            contacts: Vec::new(),
            certificates: Vec::new(),
            lasting: Vec::new(),
        })),
        false => Body::Founding { founding: STORE, contacts: Vec::new() },
    });
    bodies.extend((0..rng.below(8)).map(|it| Body::Entry(Bytes::from(vec![it as u8]))));
    ((0..).zip(bodies).collect(), start)
}

fn rebuilt(intact: &Log, is_pruned: bool, reached: u64, contact: &Contact) -> (Log, u64) {
    let parts = |it: StoreRecord| (it.position, it.body);
    let mut builder = Builder::new(STORE, is_pruned);
    let mut log = Log::new();
    for (position, body) in intact {
        if let Some(inserted) = builder.add(*position, || Some(body.clone())) {
            log.extend(inserted.into_iter().map(parts));
            log.push((*position, body.clone()));
        }
    }
    let (last, next) = builder.finish(reached, std::slice::from_ref(contact));
    log.extend(last.into_iter().map(parts));
    (log, next)
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let is_pruned = rng.one_in(2);
    let (old, start) = written(rng, is_pruned);
    let (lost, intact): (Log, Log) = old.iter().cloned().partition(|_| rng.one_in(4));
    let reached = rng.below(old.len() as u64 + 1);
    let contact = Contact { node: NodeId([2; 32]), address: "peer:1".into() };
    let (new, next) = rebuilt(&intact, is_pruned, reached, &contact);
    let shown = format!("{new:?}");

    let is_ordered = new.windows(2).all(|it| it[0].0 < it[1].0);
    let is_long_enough = next >= reached && new.last().is_some_and(|it| it.0 + 1 == next);
    ensure(is_ordered && is_long_enough, "the log opens again", "rising positions", &shown)?;
    let founding = match &new[0].1 {
        Body::Founding { founding, .. } => Some(*founding),
        Body::Rest(rest) => Some(rest.founding),
        _ => None,
    };
    require("the log belongs to the same store", &Some(STORE), &founding)?;
    let has_contact = new.iter().any(|it| it.1 == Body::Contact(contact.clone()));
    ensure(has_contact, "the node can fetch what is lost", "a contact", &shown)?;

    let entries = |log: &Log| -> Log {
        log.iter().filter(|it| matches!(it.1, Body::Entry(_))).cloned().collect()
    };
    if is_pruned && lost.iter().any(|it| it.0 == start) {
        mark("checkpoint lost");
        require("entries are not used without their checkpoint", &Log::new(), &entries(&new))?;
    } else {
        require("every intact entry is kept", &entries(&intact), &entries(&new))?;
    }
    let first_loss = entries(&lost).first().map_or(u64::MAX, |it| it.0);
    let placeholder = new.iter().position(|it| it.1 == Body::Damaged);
    let is_marked = placeholder
        .is_some_and(|at| at + 1 < new.len() && new[..at].iter().all(|it| it.0 < first_loss));
    ensure(is_marked, "the node knows of the damage", "a placeholder before any loss", &shown)
}
