//! What a crowd announces ([`quorate_core::providers`]), and what must hold of that:
//!
//! - what a node provides is soon known to all, and stays so; what it has withdrawn, or provided in an earlier life, is not;
//! - nobody believes what a node has not said, and in time nobody what a dead one has;
//! - who seeks finds, and however many have it, few answer;
//! - a node that announces without a pause costs others no more than one that keeps the pace.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_core::handshake::MAX_ADDRESS;
use quorate_core::hash::Hash;
use quorate_core::identity::{Claim, Identity, Signature};
use quorate_core::machine::NodeId;
use quorate_core::providers::{
    self, Announcement, LIFE_MS, MAX_CONTENTS, MAX_SOUGHT, MAX_SUBJECT_BYTES, MAX_SUBJECTS,
    Message, Providers, Topic,
};
use quorate_sim::{HostCx, View};
use serde::{Deserialize, Serialize};

use super::reference::FALSE;
use super::{Ask, Crowd, Member, Talk};

/// The mesh of every crowd.
pub(super) const NETWORK: Hash = Hash([1; 32]);

/// What a node does about the content of a number, or what is asked of all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Offer {
    /// It has it, and says so.
    Put(u8),
    /// It has it, and says so if somebody seeks it.
    Keep(u8),
    /// It has it no more.
    Drop(u8),
    /// It seeks it.
    Seek(u8),
    /// Events of so many subjects are said there. The first is as long as one may be, the sixth longer.
    Says {
        /// The number of the first.
        first: u8,
        /// How many.
        count: u8,
    },
    /// It listens somewhere else.
    Move(u8),
    /// It signs an announcement for another mesh, or beyond one of the limits; or changes one that it has signed.
    Overstep(u8),
    /// It says that the next node has it.
    Forge(u8),
    /// It repeats what this node has announced long ago: that it has nothing.
    Replay(u8),
    /// It makes an announcement with this number, whatever the pace.
    Babble(u16),
    /// By now it knows of a provider that runs, and of no more than so many.
    Found(u8, u8),
    /// By now all who run know just what this node provides, which is nothing if it is dead.
    Known,
    /// Nobody was told of more than so many announcements by each neighbour.
    Quiet(u16),
}

/// Who has said that it has what, in its present life.
#[derive(Clone, Debug, Default)]
pub(super) struct Offers {
    put: BTreeSet<(usize, u8)>,
    /// Who has put more than it can announce.
    crowded: BTreeSet<usize>,
    /// Of whom anything was announced, truly or not.
    offered: BTreeSet<usize>,
    /// Whether anybody has sought something, so that others may have answered.
    sought: bool,
}

/// The machine of a light node, whose signatures cost a hash.
pub(super) fn light(node: NodeId) -> Providers {
    let verify = |claims: &[Claim<'_>]| {
        claims.iter().all(|it| sign(&it.author.0, it.message) == it.signature)
    };
    Providers::new(identity(node), verify)
}

pub(super) fn identity(node: NodeId) -> Identity {
    Identity::from_seed(node.0).signing_with(sign)
}

fn sign(node: &[u8; 32], message: &[u8]) -> Signature {
    let mut signature = [0; Signature::BYTES];
    signature[..32].copy_from_slice(&Hash::of(&[node, message].concat()).0);
    Signature::from_bytes(&signature)
}

pub(super) fn content(number: u8) -> Hash {
    Hash([number; 32])
}

impl Offers {
    pub(super) fn op(
        &mut self,
        node: usize,
        offer: Offer,
        cx: &mut HostCx<'_, Crowd>,
    ) -> Result<(), String> {
        let ask = |command| Ask::Providers(command);
        match offer {
            Offer::Put(number) => {
                self.offered.insert(node);
                cx.command(Ask::Keep(content(number), true));
                if cx.command(ask(providers::Command::Provide(content(number)))) {
                    self.put.insert((node, number));
                }
                if self.put.range((node, 0)..=(node, u8::MAX)).count() > MAX_CONTENTS {
                    self.crowded.insert(node);
                }
            }
            Offer::Keep(number) => drop(cx.command(Ask::Keep(content(number), true))),
            Offer::Drop(number) => {
                cx.command(Ask::Keep(content(number), false));
                cx.command(ask(providers::Command::Withdraw(content(number))));
                self.put.remove(&(node, number));
            }
            Offer::Seek(number) => {
                self.sought |= cx.command(ask(providers::Command::Seek(content(number))));
            }
            Offer::Says { first, count } => {
                self.offered.insert(node);
                cx.command(ask(providers::Command::Says(subjects(first, count))));
            }
            Offer::Move(to) => {
                cx.command(ask(providers::Command::Place(NETWORK, Some(format!("place-{to}")))));
            }
            Offer::Overstep(how) => overstep(how, cx),
            Offer::Forge(number) => {
                let other = (node + 1) % cx.view().nodes();
                self.offered.insert(other);
                lie(
                    cx.view().id(node),
                    cx.view().id(other),
                    u64::MAX,
                    vec![Topic::Content(content(number))],
                    cx,
                );
            }
            Offer::Replay(of) => {
                let of = cx.view().id(usize::from(of) % cx.view().nodes());
                lie(of, of, 1, Vec::new(), cx);
            }
            Offer::Babble(serial) => {
                lie(cx.view().id(node), cx.view().id(node), u64::from(serial), Vec::new(), cx);
            }
            Offer::Found(number, most) => return found(node, number, most, &cx.view()),
            Offer::Known => return self.is_known(node, &cx.view()),
            Offer::Quiet(most) => return is_quiet(most, &cx.view()),
        }
        Ok(())
    }

    pub(super) fn died(&mut self, node: usize) {
        self.put.retain(|(of, _)| *of != node);
    }

    /// Whether all know what each node that runs provides.
    pub(super) fn are_known(&self, view: &View<'_, Crowd>) -> Result<(), String> {
        let mut all = self.offered.iter().filter(|node| view.running(**node));
        all.try_for_each(|node| self.is_known(*node, view))
    }

    fn is_known(&self, node: usize, view: &View<'_, Crowd>) -> Result<(), String> {
        let put = self.put.range((node, 0)..=(node, u8::MAX));
        let put: Vec<Topic> = put.map(|(_, number)| Topic::Content(content(*number))).collect();
        let held = |by: usize| {
            let providers = view.machine(by)?.providers.as_ref()?;
            let mut all = providers.announcements().filter(|it| !it.provides.is_empty());
            all.find(|it| it.node == view.id(node))
        };
        // Its own is what its reference has let pass.
        let is_sure = !self.sought && !self.crowded.contains(&node);
        for (other, _) in view.machines() {
            let believed = held(other).into_iter().flat_map(|it| &it.provides);
            let contents = believed.filter(|topic| matches!(topic, Topic::Content(_)));
            if held(other) != held(node) || is_sure && !contents.eq(&put) {
                return Err(format!(
                    "node {other} believes {:?} of node {node}, which has {put:?}",
                    held(other)
                ));
            }
        }
        view.mark("providers known");
        Ok(())
    }
}

/// Tells all neighbours of an announcement of one node, with the signature of another or the same.
fn lie(signer: NodeId, of: NodeId, serial: u64, provides: Vec<Topic>, cx: &mut HostCx<'_, Crowd>) {
    let address = if signer == of { "" } else { FALSE }.to_owned();
    let (seeks, signature) = (Vec::new(), sign(&of.0, b""));
    let announcement = Announcement { node: of, serial, address, provides, seeks, signature };
    let announcement = Arc::new(announcement.signed_by(&identity(signer), &NETWORK));
    cx.command(Ask::Say(Talk::Providers(Message::Told { announcement, left_ms: LIFE_MS })));
}

pub(super) fn subjects(first: u8, count: u8) -> Vec<String> {
    let bytes = |n: u8| match n {
        0 => MAX_SUBJECT_BYTES,
        5 => MAX_SUBJECT_BYTES + 1,
        _ => 2,
    };
    (0..count).map(|n| format!("{:0>1$}", first + n, bytes(n))).collect()
}

/// Tells all neighbours of an announcement of its own that nobody may take.
fn overstep(how: u8, cx: &mut HostCx<'_, Crowd>) {
    let node = cx.view().id(cx.node());
    let (address, signature) = (FALSE.to_owned(), sign(&node.0, b""));
    let mut it = Announcement {
        node,
        serial: u64::MAX,
        address,
        provides: Vec::new(),
        seeks: Vec::new(),
        signature,
    };
    match how {
        0 => it.address = format!("{FALSE:.<0$}", MAX_ADDRESS + 1),
        1 => it.provides = vec![Topic::Content(content(0)); MAX_CONTENTS + MAX_SUBJECTS + 1],
        2 => it.provides = vec![Topic::Subject("a".repeat(MAX_SUBJECT_BYTES + 1))],
        3 => it.seeks = vec![content(0); MAX_SOUGHT + 1],
        _ => {}
    }
    let mut it = it.signed_by(&identity(node), &if how == 4 { Hash::ZERO } else { NETWORK });
    match (how, cx.rng().below(4)) {
        (..5, _) => {}
        (_, 0) => it.serial -= 1,
        (_, 1) => it.address.push('.'),
        (_, 2) => it.provides.push(Topic::Content(content(0))),
        _ => it.seeks.push(content(0)),
    }
    cx.command(Ask::Say(Talk::Providers(Message::Told {
        announcement: Arc::new(it),
        left_ms: LIFE_MS,
    })));
}

fn is_quiet(most: u16, view: &View<'_, Crowd>) -> Result<(), String> {
    let is_loud = |(_, member): &(usize, &Member)| member.announced > u64::from(most) * 16;
    match view.machines().find(is_loud) {
        Some((node, it)) => Err(format!("node {node} was told of {} announcements", it.announced)),
        None => Ok(()),
    }
}

fn found(node: usize, number: u8, most: u8, view: &View<'_, Crowd>) -> Result<(), String> {
    let Some(providers) = view.machine(node).and_then(|member| member.providers.as_ref()) else {
        return Ok(());
    };
    let known = providers.of(content(number)).filter_map(|contact| view.index(contact.node));
    match known.filter(|provider| view.running(*provider)).count() {
        0 => Err(format!("node {node} knows of nobody who has content {number}")),
        known if known > usize::from(most) => {
            Err(format!("{known} nodes have said that they have content {number}"))
        }
        _ => {
            view.mark("provider found");
            Ok(())
        }
    }
}
