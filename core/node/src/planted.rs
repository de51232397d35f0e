//! This package's planted bugs, which the simulator must find. See [`quorate_machine::planted`].

// The node filters duplicates before the store does, so this bug has a line in both.
pub(crate) use quorate_store::planted::duplicate_applied_twice;

pub(crate) use operator::thefts_spare_secondary_stores;

/// The bugs that only the simulated operator reaches.
#[doc(hidden)]
pub mod operator {
    quorate_machine::bugs! {
        thefts_spare_secondary_stores in node: "`key revoke --since` discards writes only in the main store"
    }
}

quorate_machine::bugs! {
    entries_last_whole in checkpoint: "a checkpoint retains both writes of a two-key entry, although one was superseded"
    history_kept_for_no_time in checkpoint: "history is pruned immediately, ignoring the retention period"
    history_forgotten_once in checkpoint: "history that expires after the first pruning is never pruned"
    images_forget_who_waits in log: "orphan entries are lost in a restart from an index snapshot"
    acknowledged_before_written in node: "a write is acknowledged before its record is submitted to the disk"
    shown_before_durable in node: "a new entry is pushed to peers before it is durable locally"
    one_peer_vouches_for_the_disk in node: "the write fence of a suspect disk is lifted after one member's reply"
    first_answer_is_enough in node: "a starting node resumes writing as soon as one peer has no newer entry of its chain"
    waiting_writes_reversed in node: "writes queued during startup are executed in reverse order"
    own_entries_give_way in node: "a node does not gossip its own writes while it is sending pages to a peer"
    mended_logs_are_taken_in_order in node: "startup drops the entries that depend on a damaged entry that was refetched and logged after them"
    removed_voters_are_let_in in membership: "a removed member is admitted as long as it is still in the cluster"
    dropped_snapshots_take_what_was_held in checkpoint: "abandoning a snapshot also deletes its entries that the store already had"
    one_slow_clock_stops_writes in node: "a node considers its clock ahead and refuses writes if a single peer's clock is far behind"
    late_openings_are_not_watched in sealing: "watches are not notified of changes by entries whose key arrived late"
    roll_call_forgets_the_age in checkpoint: "in a large mesh, the proposal that excludes absent members ignores the age limit and covers all entries"
    full_nodes_take_pushes in mirrors: "a node that is out of space refuses pages but accepts pushed entries"
    shrunk_meshes_dial_nobody in node: "a mesh that becomes small again does not reconnect all its members"
    young_chains_count_as_forgotten in checkpoint: "a pruning plan counts a chain with no entry old enough as fully pruned"
    forked_voters_are_not_heard in membership: "the cluster ignores messages from one of its members whose chain has forked"
    news_goes_one_hop in node: "in a small mesh, an entry is pushed only by its author and is never forwarded"
    mirrors_need_not_vouch in mirrors: "the write fence of a suspect disk is lifted without confirmation from the mirrors"
    lost_store_is_founded_again in node: "a node that has lost a secondary store of its own creates it again, empty"
    restored_node_trusts_its_stores in node: "only the main store of a restored data directory is put behind the write fence"
    chains_end_before_the_sync in node: "a node that lags in a secondary store decides where a removed member's chain ends"
    expulsions_are_not_reported in node: "a mirror is not told of an expulsion, and keeps serving the removed member"
    mirrors_trust_any_expulsion in node: "any one member can make a mirror cut another member's chain"
    half_of_the_members_expel in node: "a mirror cuts a member's chain on the word of half of the members"
    damage_sets_no_write_fence in node: "a node whose log is damaged writes before every member has confirmed the end of its chain"
    damaged_logs_get_images in log: "an index snapshot is taken of a damaged log, so the next startup misses the damage"
}
