//! Checks that a restarted node serves reads only once it has everything that a mirror had at the
//! restart.

use quorate_core::frontier::Tip;
use quorate_core::machine::Time;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::node::CATCH_UP_WAIT_MS;
use quorate_core::store::Store;
use quorate_sim::{System, View, ms};

use super::Mesh;
use crate::actor::Actor;

/// For each node that does not serve reads yet, its start time and the mirrors' tips at that time.
#[derive(Clone, Debug, Default)]
pub(super) struct FirstReads(SortedMap<usize, (Time, Vec<Vec<Tip>>)>);

fn tips(store: &Store) -> Vec<Tip> {
    store.membership().iter().map(|(author, _)| store.tip(author)).collect()
}

impl Mesh {
    /// Records the mirrors' tips when `node` starts. Nodes wait only for mirrors that they know,
    /// and mirrors serve no reads.
    pub(super) fn expect_first_reads(&mut self, node: usize, view: &View<'_, Self>) {
        let store = |node| view.machine(node).and_then(|actor: &Actor| actor.node.store());
        let Some(own) = store(node).filter(|_| !self.expect.mirrors.contains(&node)) else {
            return;
        };
        let met = |mirror: &usize| {
            let actor = view.machine(node);
            let mut contacts = actor.into_iter().flat_map(|actor| actor.node.contacts());
            contacts.any(|contact| contact.node == self.id(*mirror))
        };
        let is_known =
            |mirror: &&usize| own.membership().may_hold(&self.id(**mirror)) && met(mirror);
        let mirrors = self.expect.mirrors.iter().filter(|mirror| **mirror != node).filter(is_known);
        let mirror_tips = mirrors.filter_map(|mirror| store(*mirror).map(tips)).collect();
        self.first_reads.0.insert(node, (view.monotonic(node), mirror_tips));
    }

    /// Checks that a node that serves reads has caught up with a mirror or timed out waiting.
    pub(super) fn check_first_reads(
        &mut self,
        node: usize,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let Some((since, mirror_tips)) = self.first_reads.0.get(&node) else { return Ok(()) };
        let Some(actor) = view.machine(node) else { return Ok(()) };
        // The node's own clock is used because it may run slow.
        let waited_us = view.monotonic(node).since_us(*since);
        if !actor.node.awaited_mirrors().is_empty() {
            return Ok(());
        }
        let has = |tips: &Vec<Tip>| {
            let store = actor.node.store();
            let has = |tip: &Tip| store.is_some_and(|of| of.tip(&tip.author).height >= tip.height);
            tips.iter().all(has) && !actor.node.is_opening()
        };
        let is_caught_up = mirror_tips.iter().any(has);
        if is_caught_up {
            view.mark("caught up from a mirror before reading");
        }
        let excused = mirror_tips.is_empty() || waited_us >= ms(CATCH_UP_WAIT_MS);
        self.first_reads.0.remove(&node);
        if is_caught_up || excused {
            return Ok(());
        }
        Err(format!(
            "reads must wait for catch-up from a mirror: node {node} serves reads without the mirror's entries"
        ))
    }
}
