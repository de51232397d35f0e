//! Entry points for the mesh's checks after each step and after the faults end. The individual
//! checks are in `checks`, `promises` and sibling modules.

use quorate_core::node::{Disconnect, Record};
use quorate_sim::{System, View};

use super::Mesh;
use crate::actor::Actor;

impl Mesh {
    /// Checks the invariants after a step of `node`.
    pub(super) fn check_step(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        self.record_writes(node, view);
        self.take_image(node, view);
        let store = view.machine(node).and_then(|actor| actor.node.store());
        if self.expect.one_prunes && store.is_some_and(|store| store.rest().certificates.len() > 1)
        {
            return Err(
                "only one side of a partition may prune: a node has two concurrent checkpoints"
                    .to_owned(),
            );
        }
        store.map_or(Ok(()), |store| self.check_history(node, store))?;
        if let Some(wrong) = view.machine(node).and_then(|actor| actor.checker.violation.as_ref()) {
            return Err(format!("{wrong} (at node {node})"));
        }
        self.check_revealed(node, view)?;
        self.check_own_chain(node, view)?;
        self.check_deadlines(node, view)?;
        self.check_cluster(node, view)?;
        self.check_silence(node, view)?;
        view.machine(node).map_or(Ok(()), |actor| Self::check_order(node, actor))?;
        self.check_first_reads(node, view)?;
        if self.prompt.due(node, view.now()) {
            let honest = self.honest(view);
            self.prompt.check(node, &honest, view)?;
            self.check_reported_status(node, view)?;
            let store = view.machine(node).and_then(|actor| actor.node.store());
            if let Some((guest, by)) = self.expect.member_by
                && by <= view.now()
                && honest.contains(&node)
                && !store.is_some_and(|store| store.membership().is_active(&self.id(guest)))
            {
                return Err(format!(
                    "an invitation must propagate in time: node {node} does not know node {guest} as a member"
                ));
            }
            let writes = view.machine(node).is_some_and(|actor| actor.node.status().writable);
            if self.expect.writes_by.is_some_and(|(at, by)| at == node && by <= view.now())
                && !writes
            {
                return Err(format!(
                    "a node must become writable in time: node {node} still refuses writes"
                ));
            }
            if self.expect.forked_by.is_some_and(|by| by <= view.now()) && honest.contains(&node) {
                store.map_or(Ok(()), |store| self.check_forked(node, store))?;
            }
        }
        let (Some(actor), Some(link)) = (view.machine(node), self.last[node]) else {
            return Ok(());
        };
        let chain = actor.node.store().and_then(|store| store.chains().of(&link.author));
        let is_pruned = chain.is_some_and(|chain| link.seq <= chain.mark());
        if is_pruned || chain.and_then(|chain| chain.hash_at(link.seq)) == Some(link.hash) {
            return Ok(());
        }
        Err(format!("an acknowledged write must be durable: node {node} lost its own {link:?}"))
    }

    /// Checks the properties that must hold some time after the last fault.
    pub(super) fn check_end(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        self.check_equal(view)?;
        if self.files.are_loaded() {
            return Err("every snapshot load must finish: one is still in progress".to_owned());
        }
        let filled = |actor: &Actor| actor.node.status().gaps_filled > 0;
        if view.machines().any(|(_, actor)| filled(actor)) {
            view.mark("gap filled");
        }
        if view.machines().any(|(_, actor)| actor.node.status().sealing.is_some()) {
            view.mark("sealed");
        }
        let stores = view.machines().filter_map(|(_, actor)| actor.node.store());
        if stores.into_iter().any(|store| store.rest().certificates.len() > 1) {
            view.mark("two checkpoints");
        }
        for node in self.honest(view) {
            // A snapshot replaces the log's base only once its entries are durable.
            let log = view.log(node);
            let mut unsynced = (view.durable(node)..log.len()).filter_map(|at| log.get(at));
            if unsynced.any(|record| matches!(record, Record::Store(_))) {
                return Err(format!("every record must become durable: node {node} still waits"));
            }
            let store = view.machine(node).and_then(|actor| actor.node.store());
            store.map_or(Ok(()), |store| self.check_watchers(node, store))?;
            if let Some((actor, store)) = view.machine(node).zip(store) {
                self.check_promises(node, store, actor)?;
                self.check_blobs(node, &actor.node)?;
            }
            self.check_dialled(node, view)?;
            let has_base = store.is_some_and(|store| !store.rest().certificates.is_empty());
            if self.expect.pruned && !has_base {
                return Err(format!(
                    "pruning must complete on every node: node {node} has no base checkpoint"
                ));
            }
            store.map_or(Ok(()), |store| self.check_forgotten(node, store, view))?;
            let status = view.machine(node).map(|actor| actor.node.status());
            let disconnects =
                |reason| status?.disconnected.get(&Disconnect::Refusals(reason)).copied();
            if let Some(reason) = self.expect.disconnected_for
                && disconnects(reason).is_none()
            {
                return Err(format!(
                    "a misbehaving peer must be disconnected: node {node} disconnected no peer for the expected reason"
                ));
            }
        }
        self.check_reports(view)?;
        self.check_cluster_in_the_end(view)?;
        // Idle budget per pair and second: a ping, its response and a tick, plus an occasional
        // sync.
        let pairs = (self.nodes * (self.nodes - 1)) as u64;
        if self.expect.idle { self.quiet.check(view, 7 * pairs / 2) } else { Ok(()) }
    }
}
