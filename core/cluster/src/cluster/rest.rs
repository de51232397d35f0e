//! What is left of what has ended: nothing.
//!
//! A node that keeps a little of each request, watch or member fills up over months, and no answer is ever wrong.
//! So whoever adds a field says here, or in its part, what is in it once nobody waits for anything.

use super::Cluster;

impl Cluster {
    /// Asserts that nothing is kept of what was asked, answered and told, as must be once nobody waits for anything.
    pub fn check_at_rest(&self) {
        let Cluster {
            founding,
            gone,
            recovering,
            log,
            due,
            leading,
            requests,
            id,
            bytes,
            registry,
            watches,
            // What it is, and where it stands.
            config: _,
            me: _,
            started: _,
            since: _,
            left: _,
            former: _,
            halted: _,
            supported: _,
            level: _,
            aside: _,
            members: _,
            applied: _,
            hello_at: _,
            told_leader: _,
            led_since: _,
            now: _,
            moved: _,
            told_health: _,
            tickets: _,
            counters: _,
            // One at a time, and as large as the state.
            compacting: _,
            // As many as the mesh says, and as there are links.
            expelled: _,
            links: _,
            peer_levels: _,
            // As much of each node as `served` says.
            served: _,
        } = self;
        assert!(founding.is_none(), "somebody waits for a cluster that was made");
        assert!(gone.is_none() && recovering.is_none(), "it has not left what it is no member of");
        assert!(due.is_empty(), "it waits for entries that are there, or never will be");
        requests.check_at_rest();
        leading.iter().for_each(super::Leading::check_at_rest);
        log.check_at_rest();
        let nothing = registry.revision() == 0 && *bytes == 0 && watches.len() == 0;
        assert!(id.is_some() || nothing, "it is in no cluster, and keeps something of one");
    }
}
