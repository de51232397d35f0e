//! Provider announcements in a large mesh ([`quorate_core::providers`]). Properties:
//!
//! - every node soon learns and retains what a node provides, but not what it has withdrawn or
//!   provided before a restart;
//! - no node accepts a forged announcement, and a dead node's announcement eventually expires;
//! - a search finds a provider, and only a few answer, however many have the blob;
//! - a node that announces continuously costs the others no more than one that respects the rate
//!   limit.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_core::handshake::MAX_ADDRESS;
use quorate_core::hash::Hash;
use quorate_core::identity::{Claim, Identity, Signature};
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedSet;
use quorate_core::providers::{
    self, Announcement, LIFE_MS, MAX_CONTENTS, MAX_SOUGHT, MAX_SUBJECT_BYTES, MAX_SUBJECTS,
    Message, Providers, Topic,
};
use quorate_sim::{HostCx, View};
use serde::{Deserialize, Serialize};

use super::{Crowd, Member, MemberCommand, MemberMessage};

/// The id of every simulated large mesh.
pub(super) const NETWORK: Hash = Hash([1; 32]);

/// Prefix of the address in every invalid announcement.
const FALSE: &str = "false";

/// A provider operation or check. Blobs are identified by a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Offer {
    /// Stores the blob and announces it.
    Put(u8),
    /// Stores the blob, and announces it only in answer to a search.
    Keep(u8),
    /// Deletes the blob and withdraws its announcement.
    Drop(u8),
    /// Searches for the blob.
    Seek(u8),
    /// Announces event subjects. The first has the maximum length, and the sixth exceeds it.
    Says {
        /// Number of the first subject.
        first: u8,
        /// Number of subjects.
        count: u8,
    },
    /// Changes the node's listen address.
    Move(u8),
    /// Sends an announcement that is for another mesh, exceeds a limit, or was modified after
    /// signing.
    Overstep(u8),
    /// Forges an announcement that the next node has the blob.
    Forge(u8),
    /// Replays an old, empty announcement of the given node.
    Replay(u8),
    /// Sends an announcement with this serial number, ignoring the rate limit.
    Babble(u16),
    /// Checks that the node knows at least one running provider of the blob, and at most the given
    /// number.
    Found(u8, u8),
    /// Checks that all running nodes know exactly what this node provides, which is nothing if it
    /// is dead.
    Known,
    /// Checks that no node has received more than this many announcements per neighbour.
    Quiet(u16),
}

/// The blobs that each node has announced in its current incarnation.
#[derive(Clone, Debug, Default)]
pub(super) struct Offers {
    put: SortedSet<(usize, u8)>,
    /// Nodes that have stored more blobs than fit in an announcement.
    crowded: BTreeSet<usize>,
    /// Nodes that are the subject of any announcement, real or forged.
    offered: BTreeSet<usize>,
    /// Whether any node has searched, so that others may have announced answers.
    sought: bool,
}

/// Returns a provider state machine for a lightweight node, whose signatures are just hashes.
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
        let wrap = |command| MemberCommand::Providers(command);
        match offer {
            Offer::Put(number) => {
                self.offered.insert(node);
                cx.command(MemberCommand::Keep(content(number), true));
                if cx.command(wrap(providers::Command::Provide(content(number)))) {
                    self.put.insert((node, number));
                }
                if self.put.range((node, 0)..=(node, u8::MAX)).count() > MAX_CONTENTS {
                    self.crowded.insert(node);
                }
            }
            Offer::Keep(number) => drop(cx.command(MemberCommand::Keep(content(number), true))),
            Offer::Drop(number) => {
                cx.command(MemberCommand::Keep(content(number), false));
                cx.command(wrap(providers::Command::Withdraw(content(number))));
                self.put.remove(&(node, number));
            }
            Offer::Seek(number) => {
                self.sought |= cx.command(wrap(providers::Command::Seek(content(number))));
            }
            Offer::Says { first, count } => {
                self.offered.insert(node);
                cx.command(wrap(providers::Command::Says(subjects(first, count))));
            }
            Offer::Move(to) => {
                cx.command(wrap(providers::Command::Place(NETWORK, Some(format!("place-{to}")))));
            }
            Offer::Overstep(variant) => overstep(variant, cx),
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

    /// Checks that all nodes know what each running node provides.
    pub(super) fn are_known(&self, view: &View<'_, Crowd>) -> Result<(), String> {
        let mut all = self.offered.iter().filter(|node| view.running(**node));
        all.try_for_each(|node| self.is_known(*node, view))
    }

    fn is_known(&self, node: usize, view: &View<'_, Crowd>) -> Result<(), String> {
        let put = self.put.range((node, 0)..=(node, u8::MAX));
        let put: Vec<Topic> = put.map(|(_, number)| Topic::Content(content(*number))).collect();
        let announcement = |by: usize| {
            let providers = view.machine(by)?.providers.as_ref()?;
            let mut all = providers.announcements().filter(|it| !it.provides.is_empty());
            all.find(|it| it.node == view.id(node))
        };
        // Answers to searches and evictions change what a node announces.
        let is_sure = !self.sought && !self.crowded.contains(&node);
        for (other, member) in view.machines() {
            let mut stored = member.providers.iter().flat_map(|it| it.announcements());
            if stored.any(|it| it.address.starts_with(FALSE)) {
                return Err(format!(
                    "an invalid announcement must not be stored: node {other} has one"
                ));
            }
            let believed = announcement(other).into_iter().flat_map(|it| &it.provides);
            let contents = believed.filter(|topic| matches!(topic, Topic::Content(_)));
            if announcement(other) != announcement(node) || is_sure && !contents.eq(&put) {
                return Err(format!(
                    "every node must know exactly what a node provides: node {other} has {:?} for node {node}, expected {put:?}",
                    announcement(other)
                ));
            }
        }
        view.mark("providers known");
        Ok(())
    }
}

/// Sends all neighbours an announcement of node `of`, signed by `signer`.
fn lie(signer: NodeId, of: NodeId, serial: u64, provides: Vec<Topic>, cx: &mut HostCx<'_, Crowd>) {
    let address = if signer == of { "" } else { FALSE }.to_owned();
    let (seeks, signature) = (Vec::new(), sign(&of.0, b""));
    let announcement = Announcement { node: of, serial, address, provides, seeks, signature };
    let announcement = Arc::new(announcement.signed_by(&identity(signer), &NETWORK));
    cx.command(MemberCommand::Say(MemberMessage::Providers(Message::Told {
        announcement,
        left_ms: LIFE_MS,
    })));
}

pub(super) fn subjects(first: u8, count: u8) -> Vec<String> {
    let bytes = |n: u8| match n {
        0 => MAX_SUBJECT_BYTES,
        5 => MAX_SUBJECT_BYTES + 1,
        _ => 2,
    };
    (0..count).map(|n| format!("{:0>1$}", first + n, bytes(n))).collect()
}

/// Sends all neighbours an invalid announcement of this node.
fn overstep(variant: u8, cx: &mut HostCx<'_, Crowd>) {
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
    match variant {
        0 => it.address = format!("{FALSE:.<0$}", MAX_ADDRESS + 1),
        1 => it.provides = vec![Topic::Content(content(0)); MAX_CONTENTS + MAX_SUBJECTS + 1],
        2 => it.provides = vec![Topic::Subject("a".repeat(MAX_SUBJECT_BYTES + 1))],
        3 => it.seeks = vec![content(0); MAX_SOUGHT + 1],
        _ => {}
    }
    let mut it = it.signed_by(&identity(node), &if variant == 4 { Hash::ZERO } else { NETWORK });
    match (variant, cx.rng().below(4)) {
        (..5, _) => {}
        (_, 0) => it.serial -= 1,
        (_, 1) => it.address.push('.'),
        (_, 2) => it.provides.push(Topic::Content(content(0))),
        _ => it.seeks.push(content(0)),
    }
    cx.command(MemberCommand::Say(MemberMessage::Providers(Message::Told {
        announcement: Arc::new(it),
        left_ms: LIFE_MS,
    })));
}

fn is_quiet(most: u16, view: &View<'_, Crowd>) -> Result<(), String> {
    let is_loud = |(_, member): &(usize, &Member)| member.announced > u64::from(most) * 16;
    match view.machines().find(is_loud) {
        Some((node, it)) => Err(format!(
            "announcements must be rate-limited: node {node} received {}",
            it.announced
        )),
        None => Ok(()),
    }
}

fn found(node: usize, number: u8, most: u8, view: &View<'_, Crowd>) -> Result<(), String> {
    let Some(providers) = view.machine(node).and_then(|member| member.providers.as_ref()) else {
        return Ok(());
    };
    let found = providers.of(content(number)).filter_map(|contact| view.index(contact.node));
    match found.filter(|provider| view.running(*provider)).count() {
        0 => Err(format!(
            "a search must find a running provider: node {node} knows none for blob {number}"
        )),
        found if found > usize::from(most) => Err(format!(
            "only a few providers may answer a search: {found} answered for blob {number}"
        )),
        _ => {
            view.mark("provider found");
            Ok(())
        }
    }
}
