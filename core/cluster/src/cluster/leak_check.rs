//! Leak check: once all requests have ended, no per-request state may remain.
//!
//! A node that leaks a little per request, watch or member runs out of memory over months without
//! ever giving a wrong answer. Every new field must therefore be listed here, or in its submodule's
//! check, with what it may contain when the node is idle.

use super::Cluster;

impl Cluster {
    /// Asserts that no state remains from completed requests. Call this only when nothing is
    /// pending.
    pub fn check_at_rest(&self) {
        let Cluster {
            init_request: founding,
            removed_at,
            recovering,
            log,
            proposals: due,
            leading,
            requests,
            id,
            bytes,
            registry,
            watches,
            files,
            // The node's identity and current state, which are bounded.
            config: _,
            me: _,
            started: _,
            since: _,
            left: _,
            former: _,
            halted: _,
            supported: _,
            rises: _,
            level: _,
            suspension: _,
            resilience: _,
            members: _,
            applied: _,
            hello_at: _,
            reported_leader: _,
            led_since: _,
            now: _,
            moved: _,
            reported_health: _,
            last_request_id: _,
            counters: _,
            duplicate_requests: _,
            deduplication_lookups: _,
            // At most one snapshot is in progress, and it is as large as the state.
            compacting: _,
            // Bounded by the number of expelled nodes and of connections.
            expelled: _,
            links: _,
            peer_levels: _,
            // Bounded by the number of members.
            last_levels: _,
            // Bounded per node: see `served`.
            served: _,
            peer_clusters: _,
            announces: _,
            publishes: _,
            published: _,
        } = self;
        assert!(founding.is_none(), "a request to create the cluster is still unanswered");
        assert!(
            removed_at.is_none() && recovering.is_none(),
            "the node has not left a cluster of which it is no longer a member"
        );
        assert!(
            due.is_empty(),
            "proposals are still pending that were applied or can never commit"
        );
        requests.check_at_rest();
        leading.iter().for_each(super::Leading::check_at_rest);
        log.check_at_rest();
        files.iter().for_each(super::files::SnapshotFiles::check_at_rest);
        let nothing = registry.index() == 0 && *bytes == 0 && watches.len() == 0;
        assert!(id.is_some() || nothing, "the node is in no cluster but retains cluster state");
    }
}
