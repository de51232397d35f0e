//! Checks that at the end a node retains exactly what a restart needs. A node restarted from its
//! log has the same state as the running one, which holds nothing extra.

use quorate_core::dag::{SlotName, Write};
use quorate_core::machine::Machine as _;
use quorate_core::node::{Body, Contact, Node, Record};
use quorate_core::sigchain::Chain;
use quorate_core::store::Store;
use quorate_sim::{System, View};

use super::Mesh;
use super::probe::Probe;

/// Counts of the items that take space in a store. Entries above a truncation point are excluded:
/// they have no effect, and a restart drops them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sizes {
    entries: u64,
    waiting: usize,
    pub(super) writes: usize,
    members: usize,
    forks: usize,
}

impl Sizes {
    pub(super) fn of(store: &Store) -> Sizes {
        let entries = |chain: &Chain| {
            let lasting = chain.settled().map_or(0, |pruned| pruned.retained.len() as u64);
            chain.height() - chain.mark() + lasting
        };
        let counts = |(_, write): &(SlotName, Write)| store.chains().counts(write.place);
        Sizes {
            entries: store.chains().iter().map(entries).sum(),
            waiting: store.orphans().len(),
            writes: store.dag().writes().filter(counts).count(),
            members: store.membership().iter().count(),
            forks: store.forks().len(),
        }
    }
}

impl Mesh {
    /// Checks one honest node, preferring one that has lost data.
    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    pub(super) fn check_retained_state(&self, view: &View<'_, Self>) -> Result<(), String> {
        let nodes = self.honest(view);
        let drawn = nodes.get(self.tickets as usize % nodes.len().max(1));
        let mended = nodes.iter().find(|node| self.lossy.contains(node));
        let Some(node) = mended.or(drawn).copied() else { return Ok(()) };
        let Some(actor) = view.machine(node) else { return Ok(()) };
        let Some(store) = actor.node.store() else { return Ok(()) };
        let status = actor.node.status();
        // A damaged log cannot restore the node by itself, and two concurrent checkpoints each
        // retain their own entries.
        let is_damaged = view.log(node).iter().any(|(_, record)| super::is_rotten(record));
        if is_damaged {
            return Ok(());
        }
        if store.rest().certificates.len() > 1 {
            let behaviour = self.started_again(node, view).startup_behaviour();
            return behaviour.map(drop).map_err(|wrong| format!("{wrong} (at node {node})"));
        }
        let count = |is: &dyn Fn(&Body) -> bool| {
            let records = view.log(node).iter().map(|(_, record)| record);
            records.filter(|it| matches!(it, Record::Store(record) if is(&record.body))).count()
        };
        // The last record is always retained, because it determines the next position.
        let contacts = count(&|body| matches!(body, Body::Contact(_)));
        if contacts > self.nodes + 1 {
            return Err(format!(
                "a log must retain at most one address record per node: that of node {node} has {contacts}"
            ));
        }
        let entries = count(&|body| matches!(body, Body::Entry(_) | Body::Lasting(_))) as u64;
        let needed = store.held() + status.orphans as u64;
        // A node that started with a damaged log deletes none of the records read at startup until
        // its next start.
        if entries > needed + 1 && status.damaged == 0 {
            return Err(format!(
                "a log must retain only needed entries: that of node {node} has {entries}, expected {needed}"
            ));
        }
        let fresh = self.started_again(node, view).node;
        let (now, then) = (self.addresses(&actor.node), self.addresses(&fresh));
        if now != then && status.damaged == 0 {
            return Err(quorate_sim::mismatch(
                format!("a restart must preserve the contacts of node {node}"),
                &now,
                &then,
            ));
        }
        let Some(again) = fresh.store() else {
            return Err(format!(
                "a restart must preserve the store: node {node} would start without one"
            ));
        };
        if again.digest() != store.digest() {
            return Err(format!(
                "a restart must preserve the store's state: the state digest of node {node} would change"
            ));
        }
        let (before, after) = (Sizes::of(store), Sizes::of(again));
        if before != after {
            return Err(quorate_sim::mismatch(
                format!("a restart must preserve the item counts of the store of node {node}"),
                &before,
                &after,
            ));
        }
        let summary = |store: &Store| {
            let waits = (store.orphans().parked(), store.dag().undecided_count());
            (waits, store.sealing(), store.rest().marks.clone(), store.passed_over(&view.id(node)))
        };
        if summary(store) != summary(again) {
            return Err(format!(
                "a restart must preserve ((future-dated entries, conflicts), encryption state, \
                 base checkpoint, absence): node {node} has {:?} before and {:?} after",
                summary(store),
                summary(again)
            ));
        }
        Ok(())
    }

    /// Starts a second instance from the log of `node`, and lets it decrypt its entries.
    fn started_again<'a>(&'a self, node: usize, view: &View<'a, Self>) -> Probe<'a> {
        let mut fresh = self.boot(node).node;
        view.log(node).iter().for_each(|(_, record)| fresh.restore(record.clone()));
        let mut probe = Probe::start(self, node, fresh, view);
        probe.read();
        probe
    }

    /// Returns the members' addresses that `node` knows. Contacts without an address are omitted if
    /// members may have been removed, because a restart restores such a contact if it was
    /// readmitted.
    fn addresses<'a>(&self, node: &'a Node) -> Vec<&'a Contact> {
        let belongs = |id| node.store().is_some_and(|store| store.membership().may_hold(id));
        let counts = |it: &Contact| !it.address.is_empty() || !self.may_be_removed();
        node.contacts().filter(|it| counts(it) && belongs(&it.node)).collect()
    }
}
