//! What a node has kept when all is over: what a restart needs, and nothing else. A node that starts from its log reads
//! the same as the one that has run all the time, and that one holds no more than it.

use quorate_core::dag::{SlotName, Write};
use quorate_core::machine::Machine as _;
use quorate_core::node::{Body, Contact, Node, Record};
use quorate_core::sigchain::Chain;
use quorate_core::store::Store;
use quorate_sim::{System, View};

use super::Mesh;
use super::probe::Probe;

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
        // What is damaged takes more than the log, and two checkpoints keep what each of them lists.
        let is_damaged = view.log(node).iter().any(|(_, record)| super::is_rotten(record));
        if is_damaged {
            return Ok(());
        }
        if store.rest().certificates.len() > 1 {
            let bearing = self.started_again(node, view).bearing();
            return bearing.map(drop).map_err(|wrong| format!("node {node} {wrong}"));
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
        let fresh = self.started_again(node, view).node;
        let (now, then) = (self.addresses(&actor.node), self.addresses(&fresh));
        if now != then && status.damaged == 0 {
            return Err(format!("node {node} knows {now:?}, and after a restart {then:?}"));
        }
        let Some(again) = fresh.store() else {
            return Err(format!("node {node} would start without a store"));
        };
        if again.digest() != store.digest() {
            return Err(format!("node {node} would read otherwise after a restart"));
        }
        let (before, after) = (Sizes::of(store), Sizes::of(again));
        if before != after {
            return Err(format!("node {node} holds {before:?}, and after a restart {after:?}"));
        }
        let kept = |store: &Store| {
            let waits = (store.orphans().parked(), store.dag().undecided_count());
            (waits, store.sealing(), store.rest().marks.clone(), store.passed_over(&view.id(node)))
        };
        if kept(store) != kept(again) {
            return Err(format!(
                "node {node} has {:?}, after a restart {:?}",
                kept(store),
                kept(again)
            ));
        }
        Ok(())
    }

    /// Another process on the log of `node`, once it has read what is sealed.
    fn started_again<'a>(&'a self, node: usize, view: &View<'a, Self>) -> Probe<'a> {
        let mut fresh = self.boot(node).node;
        view.log(node).iter().for_each(|(_, record)| fresh.restore(record.clone()));
        let mut probe = Probe::start(self, node, fresh, view);
        probe.read();
        probe
    }

    /// Where members listen, as far as `node` knows. Whom its ticket has named without an address it knows again after a restart,
    /// if that one was removed and is back.
    fn addresses<'a>(&self, node: &'a Node) -> Vec<&'a Contact> {
        let belongs = |id| node.store().is_some_and(|store| store.membership().may_hold(id));
        let counts = |it: &Contact| !it.address.is_empty() || !self.may_be_removed();
        node.contacts().filter(|it| counts(it) && belongs(&it.node)).collect()
    }
}
