//! The limits that need a whole node, with at most one scripted peer.

use bytes::Bytes;
use quorate_core::checkpoint::{self, Certificate, Checkpoint, Page, PruneError, SnapshotError};
use quorate_core::entry::{Draft, Entry, Op};
use quorate_core::handshake::{self, Introduction};
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::identity::{Identity, Signature};
use quorate_core::machine::{Cx, Input, Machine, NodeId, Recorded, Time};
use quorate_core::node::{
    Body, Command, Config, Event, Message, Node, Notice, Record, StoreRecord, WatchUpdate,
};
use quorate_core::store::Change;
use quorate_core::watch::Pattern;
use quorate_sim::Rng;

use super::{LimitsBench, WALL, are_good, author};
use crate::random_input::checked_step;

/// Checks that a node reports a lagging watcher and resumes it after a resync, and refuses the
/// 1,025th watch.
pub(super) fn watches(_: &mut Rng) {
    let mut node = started(&[]);
    let mut tells = |command| -> Vec<(u64, WatchUpdate)> {
        let watched = |event| match event {
            Event::Watched { watch, update } => Some((watch, update)),
            _ => None,
        };
        events_of(&mut node, Input::Command(command)).filter_map(watched).collect()
    };
    let write = |keys: usize| {
        let changes = (0..keys).map(|key| Change::Add { key: key.to_string().into(), delta: 1 });
        Command::Write { ticket: 0, changes: changes.collect() }
    };
    tells(Command::Found);
    assert!(
        matches!(
            tells(Command::Watch { watch: 0, pattern: Pattern::Prefix(Bytes::new()) })[..],
            [(0, WatchUpdate::Live)]
        ),
        "a watch of an empty store must be live at once"
    );
    let sent: usize = [128; 65].into_iter().chain([127]).map(|keys| tells(write(keys)).len()).sum();
    assert_eq!(
        (sent, tells(Command::Taken { watch: 0, count: 1 }).len()),
        (255, 1),
        "watch updates in flight must be limited by the window (left: found, right: expected)"
    );
    assert!(tells(write(1)).is_empty(), "8,192 wait");
    assert!(
        matches!(tells(write(1))[..], [(0, WatchUpdate::Lagged)]) && tells(write(1)).is_empty(),
        "a watcher that falls too far behind must get one `Lagged`"
    );
    assert_eq!(
        tells(Command::Resync(0)).len(),
        129,
        "a resync must deliver the current state and then `Live` (left: updates found, right: expected)"
    );
    assert!(
        matches!(tells(write(1))[..], [(0, WatchUpdate::Changed(_))]),
        "a watch must deliver changes after a resync"
    );
    for watch in 1..=1_024 {
        let updates = tells(Command::Watch { watch, pattern: Pattern::Key("none".into()) });
        assert_eq!(
            matches!(updates[..], [(_, WatchUpdate::Refused)]),
            watch == 1_024,
            "{updates:?}"
        );
    }
}

/// Checks that a checkpoint covers at most 16,384 chains.
pub(super) fn chains(rng: &mut Rng) {
    let guest = |number: u32| {
        let mut seed = [0xff; 32];
        seed[..4].copy_from_slice(&number.to_le_bytes());
        Identity::from_seed(seed).signing_with(|_, _| Signature::from_bytes(&[1; 64]))
    };
    let mut members = vec![author(0)];
    members.extend((0..16_384).map(guest));
    let ids: Vec<NodeId> = members.iter().map(Identity::id).collect();
    let store = LimitsBench::new(0, 0).store;
    let (id, each) = (store.id(), 100 + rng.below(900) as usize);
    let mut log = vec![Body::Founding { founding: store.founding(), contacts: Vec::new() }];
    for (nth, member) in members.iter().enumerate() {
        let guests = ids.iter().skip(1 + nth * each).take(each);
        let mut ops: Vec<Op<'_>> = guests.map(|node| Op::Invite { node: *node }).collect();
        ops.push(Op::Delete { key: &ids[nth].0 });
        let (prev, parents, hlc) = (Hash::ZERO, Vec::new(), Hlc(1 + nth as u64));
        let entry = Entry::sign(member, Draft { store: id, seq: 1, prev, parents, hlc, ops: &ops });
        log.push(Body::Entry(entry.expect("an entry").bytes().clone()));
    }
    for (log, refusal) in
        [(&log[..], Some(PruneError::TooManyChains)), (&log[..log.len() - 1], None)]
    {
        let prune = Command::Prune {
            ticket: 0,
            older_than_ms: None,
            absent_after_ms: None,
            propose: false,
        };
        let mut node = started(log);
        let answer = events_of(&mut node, Input::Command(prune)).find_map(|event| match event {
            Event::Pruning { result, .. } => Some(result.err()),
            _ => None,
        });
        assert_eq!(
            answer,
            Some(refusal),
            "an impossible request to prune must be refused for its cause"
        );
    }
}

/// Checks that a node refuses a truncated snapshot, and a fully signed one that omits an
/// invitation.
pub(super) fn snapshots(_: &mut Rng) {
    let mut bench = LimitsBench::new(0, 1);
    let put = Change::Put { key: "k".into(), value: "v".into() };
    for change in [Change::Invite { node: author(2).id() }, put] {
        bench.write(&[change]).expect("the founder writes");
    }
    let (stored, store, peer) = (bench.stored(), &bench.store, author(1).id());
    let mut log = vec![Body::Founding { founding: store.founding(), contacts: Vec::new() }];
    log.extend(stored.iter().map(|entry| Body::Entry(entry.bytes().clone())));
    let marks = store.marks();
    let mut lasting = store.lasting(&marks);
    lasting.retain(|it| it.seq != 2);
    let (entries, bytes) =
        (lasting.len() as u64, lasting.iter().map(|it| u64::from(it.meta.bytes)).sum());
    let (absent, root) = (Vec::new(), checkpoint::root(&lasting));
    let checkpoint =
        Checkpoint { store: store.id(), at: WALL, marks, absent, entries, bytes, root };
    let signed = |by: Identity| (by.id(), checkpoint::sign(&by, &checkpoint.digest()));
    let mut signatures: Vec<_> = (0..3).map(author).map(signed).collect();
    signatures.sort_by_key(|(by, _)| *by);
    let certificate = Certificate { checkpoint, signatures };
    let page = lasting.iter().map(|it| {
        let ops = it.effects.iter().map(|(op, _)| *op).collect();
        (stored[it.seq as usize - 1].bytes().clone(), ops)
    });
    for (entries, error) in
        [(Vec::new(), SnapshotError::CutShort), (page.collect(), SnapshotError::OmitsMembers)]
    {
        let mut node = started(&log);
        greet(&mut node, peer);
        let mut hears = |said| -> Vec<Event> {
            let message = Message::Checkpoint(said);
            events_of(&mut node, Input::Message { from: peer, message }).collect()
        };
        hears(checkpoint::Message::Stable(certificate.clone()));
        let said = hears(checkpoint::Message::Page(Page { root, entries }));
        let refused = Event::Notice(Notice::SnapshotRefused { from: peer, error });
        assert!(
            said.contains(&refused),
            "an incomplete snapshot must be refused: expected {error:?}, found the events {said:?}"
        );
    }
}

/// Connects a member and completes the handshake.
fn greet(node: &mut Node, peer: NodeId) {
    let sent = step(node, Input::Link { peer, up: true }).sent;
    let hello = sent.into_iter().find_map(|(_, message)| match message {
        Message::Handshake(handshake::Message::Hello { nonce, introduction }) => {
            Some((nonce, introduction))
        }
        _ => None,
    });
    let (nonce, own) = hello.expect("a node sends `Hello` on a new link");
    let introduction = Introduction { session: 1, ..own };
    let message = Message::Handshake(handshake::Message::Welcome { nonce, introduction });
    step(node, Input::Message { from: peer, message });
}

/// Returns author 0's node, restored from `log`, after its wait for peers has timed out.
fn started(log: &[Body]) -> Node {
    let mut node =
        Node::new(Config { identity: author(0), verify: are_good, address: None, suspect: false });
    for (position, body) in (0..).zip(log.iter().cloned()) {
        node.restore(Record::Store(StoreRecord { position, wall: WALL, body }));
    }
    let cx = Cx { me: node.id(), now: Time::ZERO, wall: WALL, entropy: 0 };
    checked_step(&mut node, cx, Input::Start);
    events_of(&mut node, Input::Tick).for_each(drop);
    node
}

fn events_of(node: &mut Node, input: Input<Node>) -> impl Iterator<Item = Event> + use<> {
    step(node, input).events.into_iter()
}

fn step(node: &mut Node, input: Input<Node>) -> Recorded<Node> {
    let cx = Cx { me: node.id(), now: Time::ZERO.after_ms(60_000), wall: WALL, entropy: 0 };
    Recorded::step(node, cx, input)
}
