//! What a crowd announces ([`quorate_core::providers`]), and what must hold of that:
//!
//! - what a node provides is soon known to all, and stays so; what it has withdrawn, or provided in an earlier life, is not;
//! - nobody believes what a node has not said, and in time nobody what a dead one has;
//! - who seeks finds, and however many have it, few answer;
//! - a node that announces without a pause costs others no more than one that keeps the pace.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_core::hash::Hash;
use quorate_core::identity::{Claim, Identity, Signature};
use quorate_core::machine::NodeId;
use quorate_core::providers::{self, Announcement, LIFE_MS, Message, Providers, Topic};
use quorate_sim::{HostCx, View};
use serde::{Deserialize, Serialize};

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

fn identity(node: NodeId) -> Identity {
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
            Offer::Quiet(most) => {
                let view = cx.view();
                let is_loud =
                    |(_, member): &(usize, &Member)| member.announced > u64::from(most) * 16;
                if let Some((other, member)) = view.machines().find(is_loud) {
                    return Err(format!(
                        "node {other} was told of {} announcements",
                        member.announced
                    ));
                }
            }
        }
        Ok(())
    }

    pub(super) fn died(&mut self, node: usize) {
        self.put.retain(|(of, _)| *of != node);
    }

    /// Whether all know what each node that runs provides.
    pub(super) fn are_known(&self, view: &View<'_, Crowd>) -> Result<(), String> {
        let mut all = self.offered.iter().filter(|node| view.running(**node) && !self.sought);
        all.try_for_each(|node| self.is_known(*node, view))
    }

    fn is_known(&self, node: usize, view: &View<'_, Crowd>) -> Result<(), String> {
        let put = self.put.range((node, 0)..=(node, u8::MAX));
        let put: Vec<Topic> = put.map(|(_, number)| Topic::Content(content(*number))).collect();
        for (other, member) in view.machines() {
            let mut all = member.providers.iter().flat_map(|providers| providers.announcements());
            let believed =
                all.find(|it| it.node == view.id(node)).map_or(&[][..], |it| &it.provides);
            if believed != put {
                let (believed, put) = (believed.len(), put.len());
                return Err(format!(
                    "node {other} believes that node {node} provides {believed} things: it has {put}"
                ));
            }
        }
        view.mark("providers known");
        Ok(())
    }
}

/// Tells all neighbours of an announcement of one node, with the signature of another or the same.
fn lie(signer: NodeId, of: NodeId, serial: u64, provides: Vec<Topic>, cx: &mut HostCx<'_, Crowd>) {
    let (address, seeks, signature) = (String::new(), Vec::new(), sign(&of.0, b""));
    let announcement = Announcement { node: of, serial, address, provides, seeks, signature };
    let announcement = Arc::new(announcement.signed_by(&identity(signer), &NETWORK));
    cx.command(Ask::Say(Talk::Providers(Message::Told { announcement, left_ms: LIFE_MS })));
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
