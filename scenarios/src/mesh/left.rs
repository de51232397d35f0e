//! What a node has kept when all is over: what a restart needs, and nothing else. A node that starts from its log reads
//! the same as the one that has run all the time, and that one holds no more than it.

use quorate_core::dag::{SlotName, Write};
use quorate_core::machine::Machine as _;
use quorate_core::node::{Body, Record};
use quorate_core::sigchain::Chain;
use quorate_core::store::Store;
use quorate_sim::{System, View};

use super::Mesh;

/// What takes room in a store, for comparison. What lies above the end of a chain has no effect, and goes with a restart.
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
            let lasting = chain.settled().map_or(0, |settled| settled.retained.len() as u64);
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
    /// Looks at one node of those that must end equal: at one that has lost something, if there is one.
    pub(super) fn check_left(&self, view: &View<'_, Self>) -> Result<(), String> {
        let nodes = self.honest(view);
        let drawn = nodes.get(self.tickets as usize % nodes.len().max(1));
        let mended = nodes.iter().find(|node| self.lossy.contains(node));
        let Some(node) = mended.or(drawn).copied() else { return Ok(()) };
        let Some(actor) = view.machine(node) else { return Ok(()) };
        let Some(store) = actor.node.store() else { return Ok(()) };
        let status = actor.node.status();
        // What is damaged, or read late, takes more than the log.
        let is_damaged = view.log(node).iter().any(|(_, record)| super::is_rotten(record));
        if is_damaged || status.sealing.is_some() || store.rest().certificates.len() > 1 {
            return Ok(());
        }
        let count = |is: &dyn Fn(&Body) -> bool| {
            let records = view.log(node).iter().map(|(_, record)| record);
            records.filter(|it| matches!(it, Record::Store(record) if is(&record.body))).count()
        };
        // The last record stays, whatever it is: the next one goes after it.
        let contacts = count(&|body| matches!(body, Body::Contact(_)));
        if contacts > self.nodes + 1 {
            return Err(format!("the log of node {node} has {contacts} addresses"));
        }
        let entries = count(&|body| matches!(body, Body::Entry(_) | Body::Lasting(_))) as u64;
        let needed = store.held() + status.orphans as u64;
        // Who has started with damage forgets nothing of what it read then, until its next start.
        if entries > needed + 1 && status.damaged == 0 {
            return Err(format!(
                "the log of node {node} has {entries} entries, and needs {needed}"
            ));
        }
        let mut fresh = self.boot(node);
        view.log(node).iter().for_each(|(_, record)| fresh.restore(record.clone()));
        let Some(again) = fresh.node.store() else {
            return Err(format!("node {node} would start without a store"));
        };
        if again.digest() != store.digest() {
            return Err(format!("node {node} would read otherwise after a restart"));
        }
        let (before, after) = (Sizes::of(store), Sizes::of(again));
        if before != after {
            return Err(format!("node {node} holds {before:?}, and after a restart {after:?}"));
        }
        Ok(())
    }
}
