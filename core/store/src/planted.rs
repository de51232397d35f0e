//! This package's planted bugs, which the simulator must find. See [`quorate_machine::planted`].

quorate_machine::bugs! {
    revoked_keys_still_rotate in membership: "a rotation counts although its key was revoked or forked below it"
    revocations_truncate_nothing in membership: "the entries that a thief signs after a revocation still count"
    replaced_keys_get_store_keys in sealing: "an encrypted store keeps its key after a member's key was replaced"
    clock_follows_the_wall in hlc: "the hybrid clock goes backwards when the wall clock does"
    duplicate_applied_twice in store: "an entry that arrives twice is applied twice"
    only_one_orphan_released in orphans: "when a dependency arrives, only the first of the orphans waiting for it is released"
    citations_waited_for_for_ever in orphans: "an entry that cites an entry that no node has is never applied"
    counter_adds_from_zero in values: "an addition to a counter discards its author's earlier additions"
    counter_reads_the_winner in values: "a counter is read as its latest write instead of the sum over all authors"
    number_replaces_counter in values: "setting a counter to a number replaces the counter, and concurrent additions are lost"
    set_remove_beats_unseen_add in values: "removing a member of a set also removes additions that the remover had not seen"
    cut_below_the_checkpoint in checkpoint: "a removal below a checkpoint truncates the chain there instead of at the checkpoint"
    snapshot_takes_the_place_of_all in checkpoint: "installing a snapshot also discards the node's entries above the checkpoint"
    replaced_since_is_forgotten in checkpoint: "a retained write is deleted when it is replaced, although the replacing write may still be cut off"
    sealed_entries_last_whole in checkpoint: "late decryption of a retained entry applies all its operations, including the pruned ones"
    keys_do_not_last in checkpoint: "a checkpoint prunes the entries that distributed keys, so a node that restarts or joins cannot decrypt anything"
    latecomers_count_for_a_majority in checkpoint: "members invited during a partition count towards the majority that excludes the other side"
    tombstone_dropped_at_once in merge: "a delete leaves no tombstone, so an older write that arrives later revives the key"
    tie_broken_by_arrival in merge: "of two concurrent writes the one that arrived first wins"
    equal_clocks_not_told_apart in merge: "two writes with equal timestamps are ordered by arrival"
    last_writer_wins_without_history in merge: "a write replaces all other writes, including those that it has not seen"
    cut_reaches_one_key in merge: "when an entry is cut off or restored, only one of its keys is recomputed"
    first_of_a_key_counts in merge: "an entry's first write to a key wins instead of its last"
    one_key_is_read_late in sealing: "late decryption of an entry applies only one of its keys"
    late_writes_taken_for_new in sealing: "a write that is decrypted late replaces newer writes"
    founders_are_never_expelled in membership: "a store's founder is never expelled, although it was removed from the store that governs the membership"
    images_leave_out_the_past in log: "after a restart from an index snapshot, a replaced write is not restored when its replacement is cut off"
    watch_skips_deletes in watch: "a watch is not notified of deleted keys"
    last_addition_alone_counts in values: "of two additions to one counter in one write, only the last is counted"
    later_deletion_hides_a_write in merge: "a deletion with a later timestamp hides a write that it has not seen"
    changes_during_the_snapshot in watch: "a watch misses changes that happen while its initial values are being delivered"
    expected_among_others in store: "a conditional write also overwrites a concurrent value that the writer has not seen"
    proofs_against_strangers_lapse in sigchain: "a restart drops a fork proof whose author is not a member at that moment"
    citations_of_strangers_are_waited_for in orphans: "an entry that cites a non-member waits for an entry that no peer will send"
    nearer_invitations_are_ignored in membership: "a second invitation by a member closer to the founder does not reduce the invitee's depth"
    later_keys_open_the_past in sealing: "although new members may read only later entries, a key rotation without an invitation \
         gives them all earlier keys"
    removals_of_strangers_are_dropped in membership: "a removal that arrives before its target's invitation is dropped"
    earlier_keys_open_no_further in sealing: "a key that was unwrapped with a later key is not used to unwrap earlier keys"
    snapshots_are_not_watched in watch: "a watch is not notified of changes caused by a snapshot"
    lifted_cuts_give_nothing_back in merge: "when a removal becomes invalid, the entries that it cut off are not restored"
    only_the_winner_is_cited in merge: "a write cites only the winning head, so the losers of a conflict survive it"
    snapshot_skips_longer_keys in watch: "a watch's initial values skip the keys that start with a key already delivered"
    images_make_mirrors_members in log: "a mirror's admission is loaded from an index snapshot as an invitation"
    counter_is_set_beside_its_own in values: "setting a counter to a number ignores the author's own earlier additions, which are then added on top"
    forks_outrank_removals in membership: "a member that is both forked and removed counts as forked, and may still connect"
    recounted_conflicts_stay_listed in merge: "a key stays in the conflict index when recomputing its heads resolves the conflict"
    handed_out_keys_are_not_spent in sealing: "a member that received a key after its epoch began is not counted as a holder of the key"
    new_orphans_put_off_the_old in orphans: "each new orphan postpones the expiry check for all orphans"
    handed_keys_cite_no_removal in sealing: "a distributed key does not cite the removal, so a node that receives the key first \
         passes it to the removed member"
    images_forget_references in log: "a restart from an index snapshot loses the index of the blobs that the store references"
    resynced_watches_stay_lagged in watch: "a watch that resyncs after falling behind is still marked as lagging"
}

quorate_machine::retired_bugs! {
    clock_forgets_what_it_saw cut_not_heeded predecessor_not_compared first_fork_stays
    links_not_compared signatures_not_checked second_story_dropped orphans_without_bound
    cut_leaves_orphans_waiting snapshot_root_not_compared settled_citations_waited_for
    cut_leaves_heads sealed_text_can_be_moved removed_members_are_given_keys
    new_keys_cite_no_removal spent_key_used_on sealed_store_writes_in_clear second_removal_ignored
    record_position_off_by_one pruned_changes_are_told cuts_not_watched
    counted_anew_additions_replace leaving_undoes_a_removal late_entry_counts_twice
    guests_are_settled_before_their_invitation merged_checkpoints_bring_back
    pruning_forgets_references readmitted_mirrors_stay_for_good delete_uncovers_a_hidden_set
    snapshots_leave_orphans_waiting newest_key_outlasts_a_leaving last_place_states_nothing
    guests_outlast_their_inviter invitations_begin_no_epoch next_place_overtakes_nothing
    bookmarks_pass_whole_entries tickets_outlast_their_inviter corrected_clocks_write_on
    checkpoints_leave_the_clock_behind cut_off_entries_are_signed_for silent_guests_count_as_absent
    half_may_be_passed_over late_references_are_not_noted
}
