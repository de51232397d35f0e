//! The nodes of which an [overlay](super) knows, and that are not linked: whom it may turn to.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};

use super::SPARES;
use crate::contact::Contact;

/// After the first time in vain a node rests for so long; doubled each time,
const SILENT_MS: u64 = 1_000;
/// up to this: a node that was cut off itself finds the others soon.
const MAX_SILENT_MS: u64 = 30_000;
/// So many that are silent are kept while others want their places: the other part of a mesh that was cut in two.
const SILENT_KEPT: usize = SPARES / 4;

/// They, in the order of their names.
#[derive(Clone, Debug, Default)]
pub(super) struct Spares(Vec<Spare>);

#[derive(Clone, Debug)]
struct Spare {
    node: NodeId,
    address: String,
    /// How often in a row it did not answer.
    silent: u32,
    rests_until: Time,
}

impl Spares {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    fn find(&self, node: &NodeId) -> Result<usize, usize> {
        self.0.binary_search_by(|spare| spare.node.cmp(node))
    }

    fn get_mut(&mut self, node: &NodeId) -> Option<&mut Spare> {
        let at = self.find(node).ok()?;
        self.0.get_mut(at)
    }

    /// Somebody says that `contact` can be found there. One drawn by chance gives way to it if there are as many as may
    /// be: so those who are known come from all over the mesh, and not only from among the latest.
    pub(super) fn hear(&mut self, contact: Contact, below: impl FnMut(usize) -> usize) {
        let Contact { node, address } = contact;
        if let Some(spare) = self.get_mut(&node) {
            if spare.address != address {
                spare.address = address;
            }
            return;
        }
        if self.0.len() >= SPARES {
            let silent = self.0.iter().filter(|spare| spare.silent > 0).count() > SILENT_KEPT;
            let gone = self.pick(below, |spare| (spare.silent > 0) == silent);
            gone.into_iter().for_each(|gone| drop(self.0.remove(gone)));
        }
        if let Err(at) = self.find(&node) {
            self.0.insert(at, Spare { node, address, silent: 0, rests_until: Time::ZERO });
        }
    }

    /// One of those that `fit`, by chance.
    fn pick(
        &self,
        mut below: impl FnMut(usize) -> usize,
        fit: impl Fn(&Spare) -> bool,
    ) -> Option<usize> {
        let fitting = || self.0.iter().enumerate().filter(|(_, spare)| fit(spare));
        let count = fitting().count();
        if count == 0 { None } else { fitting().nth(below(count)).map(|(at, _)| at) }
    }

    /// Forgets `peer`; where it was found.
    pub(super) fn take(&mut self, peer: &NodeId) -> Option<String> {
        self.find(peer).ok().map(|at| self.0.remove(at).address)
    }

    pub(super) fn contact(&self, peer: &NodeId) -> Option<Contact> {
        let spare = &self.0[self.find(peer).ok()?];
        Some(Contact { node: *peer, address: spare.address.clone() })
    }

    /// Those that have answered when they were last dialled, if they were.
    pub(super) fn alive(&self) -> impl Iterator<Item = (&NodeId, &String)> {
        let alive = self.0.iter().filter(|spare| spare.silent == 0);
        alive.map(|spare| (&spare.node, &spare.address))
    }

    /// `peer` is not to be dialled before `until`.
    pub(super) fn rest(&mut self, peer: &NodeId, until: Time) {
        if let Some(spare) = self.get_mut(peer) {
            spare.rests_until = until;
        }
    }

    /// How often in a row `peer` did not answer.
    pub(super) fn silences(&self, peer: &NodeId) -> u32 {
        self.find(peer).map_or(0, |at| self.0[at].silent)
    }

    /// It was so often, before it was a neighbour for a moment.
    pub(super) fn was_silent(&mut self, peer: &NodeId, times: u32) {
        self.get_mut(peer).into_iter().for_each(|spare| spare.silent = times);
    }

    /// `peer` did not answer.
    pub(super) fn silent(&mut self, peer: &NodeId, now: Time) {
        bug!(who_is_silent_is_forgotten => drop(self.take(peer)));
        if let Some(spare) = self.get_mut(peer) {
            let wait_ms = (SILENT_MS << spare.silent.min(10)).min(MAX_SILENT_MS);
            let doubled_ms = SILENT_MS << spare.silent.min(10);
            let wait_ms = if bug!(the_silent_rest_ever_longer) { doubled_ms } else { wait_ms };
            spare.rests_until = now.after_ms(wait_ms);
            spare.silent += 1;
        }
    }

    /// One that may be dialled now, by chance.
    pub(super) fn ready(&self, now: Time, below: impl FnMut(usize) -> usize) -> Option<NodeId> {
        self.pick(below, |spare| spare.rests_until <= now).map(|at| self.0[at].node)
    }

    /// One to be visited, by chance: every other time one that was silent, if there is one.
    pub(super) fn to_visit(
        &self,
        now: Time,
        mut below: impl FnMut(usize) -> usize,
    ) -> Option<NodeId> {
        let silent = below(2) == 0;
        let fit = |spare: &Spare| spare.rests_until <= now && (spare.silent > 0) == silent;
        let picked = self.pick(&mut below, fit).map(|at| self.0[at].node);
        picked.or_else(|| self.ready(now, below))
    }

    /// When the next of them may be dialled that may not now.
    pub(super) fn rested(&self, now: Time) -> Option<Time> {
        self.0.iter().map(|spare| spare.rests_until).filter(|at| *at > now).min()
    }

    pub(super) fn check(&self) {
        assert!(self.0.len() <= SPARES, "{} spares", self.0.len());
    }
}
