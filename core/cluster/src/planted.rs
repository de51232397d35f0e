//! Deliberate bugs in this package that the simulator must find: see [`quorate_machine::planted`].

quorate_machine::bugs! {
    leads_past_its_lease in election: "a leader remains leader although no quorum acknowledges it"
    promise_compares_logs in election: "a voter refuses a candidate with a stale log, although only that candidate reaches a quorum"
    quorum_of_old_members in election: "promises are counted against the candidate's old membership instead of that of the adopted log"
    stopped_behind_the_disk in election: "the end of a leadership is reported only after pending writes are durable"
    released_too_early in election: "a leader releases its voters while its lease is still valid"
    stalled_disk_keeps_the_lead in election: "a leader whose disk hangs remains leader and answers no clients"
    hung_leader_stays in election: "a leader remains leader although its application sends no heartbeats"
    ballot_used_again in election: "a candidate campaigns with the number that it last promised"
    half_is_a_quorum in election: "half of the voters count as a quorum"
    promised_before_durable in election: "a promise is sent before it is durable"
    restart_forgets_its_answers in election: "a restarted voter promises immediately, although it may just have acknowledged a leader"
    appended_before_durable in log_replication: "a follower acknowledges an append before it is durable"
    any_append_truncates in log_replication: "a follower truncates its log to the end of every append, including delayed ones"
    committed_beyond_the_match in log_replication: "a follower applies the leader's commit index to entries that it has not matched"
    read_before_its_own_entry in log_replication: "a new leader answers reads before it has committed an entry of its own"
    checkpoint_without_tail in log_replication: "a snapshot record omits the entries after the snapshot, which are lost when the journal is truncated"
    checkpoint_without_promise in log_replication: "a snapshot record omits the promised ballot"
    witnesses_hear_first in log_replication: "a witness is sent an entry whose data is not durable anywhere, so the next leader waits for it forever"
    refused_transaction_leaves_its_first_steps in registry: "a transaction that is rejected halfway does not undo its earlier operations"
    cut_lists_seem_whole in registry: "a list that is truncated by its size limit reports that there are no more items"
    deleted_key_matches_any_revision in registry: "a compare-and-set on a deleted key succeeds with any revision"
    older_tokens_pass in registry: "a write with a fencing token older than the holder's is accepted"
    clock_not_in_the_snapshot in registry: "a registry loaded from a snapshot loses the log clock"
    token_from_a_counter_beside_the_snapshot in lock: "fencing tokens come from a counter that is not in the snapshot, and so start over"
    higher_priority_takes_the_name in lock: "a candidate with a higher priority takes the lock from its holder"
    queue_by_arrival in lock: "candidates are granted a lock in arrival order, regardless of priority"
    name_lost_before_its_holder_knows in lock: "a holder that is asked to step down loses the lock immediately"
    log_clock_is_the_leaders_own in lease: "lease deadlines from one leader's clock are compared with the next leader's clock"
    renewal_answered_before_it_is_committed in lease: "a renewal is answered before the beat that carries it is committed"
    leases_begin_anew in lease: "a new leader renews every lease, so a dead holder's lease survives as long as leaders keep changing"
    guard_counts_from_the_answer in lease: "a holder counts the TTL from a renewal's acknowledgement instead of from its send time"
    nobody_beats_for_the_dead in lease: "the log clock advances only on renewals, so the last lease never expires"
    guard_without_room_for_drift in lease: "a holder relies on the full TTL and allows for no clock drift"
    reads_what_it_has_applied in cluster: "a leader answers reads without confirming its leadership"
    asked_again_though_proposed in cluster: "a request that was proposed but not answered is retried and executed twice"
    an_old_no_is_believed in cluster: "a `not proposed` answer to one attempt is applied to the next attempt"
    last_update_told_again in cluster: "a slow watcher receives the last revision again when it resumes"
    witnesses_wait_for_the_silent in log_replication: "entries are withheld from a witness while any data-storing voter is missing them, even a long-silent one"
    a_no_is_forgotten in cluster: "a leader executes a rejected request when its message is delivered again"
    removed_without_a_majority in membership: "a member is removed although the remaining voters have no quorum, so its vote is missing when it returns"
    tokens_go_on_from_the_lost_log in recovery: "a cluster recovered from quorum loss continues with its next fencing tokens, which the \
         old majority may also have granted"
    only_the_committed_is_recovered in recovery: "recovery from quorum loss drops acknowledged entries that the node did not know to be committed"
    newcomers_go_on_without_a_name in recovery: "a node whose log lists no voters recovers without the operator naming its leader, and drops its entries"
    compaction_passed_over_in_silence in cluster: "a watch whose revision has been compacted silently skips ahead"
    snapshot_of_a_later_state in cluster: "a snapshot contains changes applied after its index"
    own_copy_counted_at_once in log_replication: "a leader counts its own copy before it is durable"
    snapshot_of_earlier_members in log_replication: "a snapshot has the membership of the previous snapshot and omits the changes that it covers"
    answer_to_another_entry in cluster: "a requester receives the result of another leader's entry that replaced its own"
    key_keeps_its_old_lease in registry: "a key that is rewritten without a lease is still deleted with its previous lease"
    answers_count_from_their_arrival in election: "a leader counts its lease from the arrival of an acknowledgement instead of from the append's send time"
    snapshot_begun_is_never_replaced in log_replication: "a follower with a partial snapshot appends the chunks of the leader's next snapshot to it"
    refusals_end_the_entry_early in registry: "when an entry's command is rejected, expirations at that entry are not reported to \
         watches, and the freed locks are not granted"
    dropped_revision_counts_as_known in registry: "the revision last dropped from the history still counts as available, so a watch from it silently misses it"
    learners_count_for_a_quorum in log_replication: "a leader counts the acknowledgements of learners towards the quorum"
    snapshots_renew_leases in lease: "a lease loaded from a snapshot gets its full TTL again"
    longest_log_is_taken_over in election: "a candidate adopts the longest log among the promises instead of the one with the highest ballot"
    lives_share_their_numbers in cluster: "a leader mistakes the requests of a restarted node for duplicates from its previous incarnation"
    watches_from_ahead_go_back in cluster: "a watch that starts at a revision that its node has not applied yet is moved back to the applied revision"
    renewals_name_the_lease_to_give_back in lock: "a renewal's answer contains the lease id instead of the fencing token that must be released"
    any_release_frees_a_voter in election: "a delayed step-down notice from an earlier leader releases a voter from the current leader"
    nearest_takes_over_whoever_is_named in election: "a leader transfers leadership to the most up-to-date voter instead of the requested one"
    late_releases_hide_the_leader in election: "a leader that receives its predecessor's delayed step-down notice reports that there is no leader"
    quiet_leaders_do_not_tell_the_time in lease: "the log clock advances only on renewals and expirations, so the time since then is lost when the leader fails"
    half_a_recovery_stands in recovery: "a node that crashed between the two records of a recovery restarts with the new cluster id and the old log"
    witnesses_keep_every_position in cluster: "a witness takes no snapshots, so its log and journal never shrink"
    pause_doubles_beyond_all_numbers in cluster: "the delay before a request is resent doubles on every reconnect until it overflows"
    unknown_entries_are_skipped in cluster: "a node skips a committed entry that it cannot decode, and diverges"
    unknown_levels_are_skipped in cluster: "a node continues after the log has raised the feature level above the one that it supports"
    upgrade_asks_only_full_voters in cluster: "the feature level is raised although a witness or a learner does not support it"
    upgrade_ignores_absent_members in cluster: "the feature level is raised although the version of a member is unknown"
    level_not_in_the_snapshot in cluster: "a registry that is read from a snapshot is back at the first feature level"
    snapshot_files_deleted_early in cluster: "a snapshot file is deleted before the journal record that drops it is durable"
    snapshot_files_not_synced in cluster: "the journal lists a snapshot file that is not durable"
    downloaded_files_not_synced in cluster: "a follower acknowledges a snapshot whose files are not durable"
    progress_overtakes_events in cluster: "a watch reports progress before the events up to that revision"
    past_reads_miss_the_next_change in cluster: "a read at a past revision sees the change of the revision after it"
    reads_wait_only_for_the_revision in cluster: "a linearizable read misses a lease or a compaction that took no revision"
    recovery_keeps_its_revision in cluster: "a cluster with dense revisions repeats the revisions of the lost majority after a recovery"
    damaged_voters_vote_at_once in cluster: "a voter that has lost acknowledged entries votes as if it had never had them"
    promise_lost_with_the_journal in cluster: "a voter whose journal was damaged forgets the ballot that it has promised"
    damaged_snapshot_stops_the_node in cluster: "a member whose snapshot file is damaged halts, although its peers have the state"
    damaged_snapshot_is_served in cluster: "a leader serves a damaged snapshot file again and again, so a follower never catches up"
    queued_entries_are_sent_again in cluster: "a leader resends entries after two heartbeats, although the first copy is still queued"
    timeouts_ignore_the_network in cluster: "the election timeout stays at its minimum, however long a round trip takes"
    long_lease_without_consent in cluster: "a leader extends its lease with its own timeout, although a voter is bound only for the base timeout"
    restart_forgets_a_long_lease in cluster: "a restarted voter refuses candidates for the base timeout, although it had agreed to a longer one"
    long_lease_outlives_its_voters in cluster: "a leader keeps a long lease through membership changes, although the new voters have not agreed to it"
}

quorate_machine::retired_bugs! {
    promised_to_lower_ballots promised_while_bound own_log_is_enough any_leader_is_the_named_one
    last_append_not_repeated position_not_compared needless_snapshot_asked_for
    transactions_need_no_token release_frees_whoever_holds unavailable_though_proposed
    earlier_lives_are_answered old_copies_take_part removed_long_ago_is_removed
    only_the_last_cluster_is_remembered former_clusters_go_with_the_journal
    promises_to_former_clusters_lapse lost_clusters_are_forgotten founding_may_be_trimmed_away
    removed_members_vote_on lost_majority_goes_on served_as_often_as_it_comes
    snapshot_keeps_the_tail older_ballots_counted two_changes_at_once next_holder_steps_down
    hands_over_for_ever watch_waits_for_the_next_change once_to_vote_always_to_vote
    who_withdrew_cannot_campaign_again witnesses_ask_the_next_leader_again
    dropped_changes_of_members_stay refused_transactions_are_watched passed_proposals_are_made_again
    journal_outlives_its_snapshots earlier_seats_still_vote waiting_renewals_go_with_the_lead
    repeated_removal_is_refused snapshot_hides_only_earlier_leaders learner_of_another_cluster_stays
    witnesses_are_added_unasked witnesses_go_on_alone leader_stands_aside_in_office
    who_was_willing_is_not_asked_again proposals_beyond_a_snapshot_wait_on watches_outlast_a_halt
    watches_resume_across_a_recovery half_a_restore_stands restored_history_seems_complete
    trailing_bytes_are_ignored upgrade_is_sent_to_an_old_leader old_versions_are_added
    level_goes_with_the_journal
}
