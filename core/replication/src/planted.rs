//! The planted bugs of this package, which the simulator must find. See
//! [`quorate_machine::planted`].

quorate_machine::bugs! {
    half_of_them_will_do in replication: "a commit is acknowledged once half of the replicas have it"
    fewer_copies_will_do in replication: "commits continue with fewer replicas than configured"
    goes_on_before_the_registry_knows in replication: "commits stop waiting for an unresponsive replica before the registry has removed it from the in-sync set"
    who_is_being_added_does_not_count in replication: "commits do not wait for a replica that may already have been added to the in-sync set"
    added_before_it_has_all in replication: "a replica is added to the in-sync set before it has every acknowledged commit"
    acknowledged_before_it_is_durable in replication: "a replica acknowledges a change before it is durable"
    numbers_alone_are_compared in replication: "a replica with the same number of changes is assumed to have the same changes"
    nothing_is_set_aside in replication: "commits that no other replica has are overwritten instead of quarantined"
    compares_for_ever in replication: "a replica that has fetched a full state still counts as fetching, so the program never starts"
    takeover_ignores_the_answers in replication: "a new primary does not fetch the commits that another in-sync replica has reported"
    damaged_copies_count in replication: "a replica whose file was lost or damaged still counts as complete"
    missed_commits_are_not_counted in capture: "commits that were missed because the WAL restarted twice go undetected"
    silent_member_is_not_waited_for in replication: "a commit does not wait for an in-sync member that has not reported its position yet"
    every_thousandth_change_is_left_out in replication: "the change record that triggers a snapshot is not persisted"
    changes_are_taken_across_a_gap in replication: "a replica accepts any change with a higher number than its last, even after a gap"
    lost_copies_lead_uncompared in replication: "a lost replica becomes the primary although no other member has reported its position"
    fetched_states_are_taken_unseen in replication: "a new primary adopts a member's fetched state although that member has lost its data \
         since reporting its position"
    wiped_replica_trusts_its_file in replication: "a node whose directory was emptied trusts any file at the database's path"
    file_replaced_after_a_crash_is_trusted in replication: "a file that replaced the program's after a crash counts as the newest state"
    commit_is_released_before_it_is_durable in replication: "a commit returns to the program before the in-sync set has it"
    returned_file_stays_lost in replication: "a replica stays lost although its file is back unchanged"
    own_write_hides_an_outside_one in replication: "a replica applies a change without checking whether another process has written to its file"
    previous_state_is_trusted in replication: "a file that lacks the program's last commit counts as the newest state"
    single_copy_trusts_any_file in replication: "with `copies = 1`, any file counts as the program's after a crash, although other replicas are in sync"
    changes_reach_an_attached_file in replication: "changes from another node are accepted while a program has the file"
    takeover_skips_verification in replication: "a replica takes over without verifying its pages"
    partial_file_has_no_mark in replication: "a partly copied file is mistaken for a program's after a crash"
    standby_change_is_not_redone in replication: "a standby replica does not complete a partly applied change after a crash"
    standby_overwrites_own_commits in replication: "a former primary's file is overwritten instead of quarantined"
    offline_edit_is_discarded in replication: "a migration of a stopped application's database is treated as damage"
    initial_state_has_no_token in replication: "a replica that has only the initial database is quarantined if the first commit is large"
    restored_replica_never_leads in replication: "a lost replica does not take over even as the only member of the in-sync set"
    fetch_is_repeated_at_once in replication: "a primary floods a replica that is still reading its file with instructions to compare pages"
    restore_ignores_its_token in replication: "a restore discards what another node has committed since it was requested"
    restore_points_span_outages in replication: "a restore to a time at which the node was down or out of sync uses its last state from before"
    restore_trusts_timestamps in replication: "a restore uses a later state whose timestamp is earlier, because the clock was stepped back"
    repeated_time_is_missed in replication: "a restore to the last few seconds uses an old state from when the clock was ahead"
    capture_ignores_concurrent_changes in replication: "a directory's capture is published although its files changed while they were read"
    overflow_is_not_rescanned in replication: "a directory is not scanned after its change notifications were lost"
    fsync_skips_large_open_files in replication: "an fsync returns before a large file that is still open has been captured"
    corrupt_migration_is_adopted in replication: "a file that was migrated offline replaces the other replicas although it has a corrupt page"
    damage_is_adopted_at_switchover in replication: "a page that went bad under a running program is replicated as a new change when the program stops"
    manual_write_hides_later_damage in replication: "after one manual write, any file counts as the program's after a crash"
    damaged_log_is_never_rebuilt in replication: "a replica whose log is damaged fails again at each attempt to open it"
    older_log_is_trusted in replication: "a replica does not notice that its log is an older copy"
    pages_are_never_scrubbed in replication: "a corrupt page stays until the replica is reopened"
    changes_are_queued_twice in replication: "a change that is not acknowledged in time is sent again, although it may still be on its way"
    snapshot_drops_the_last_commit in replication: "a snapshot of the log supersedes the last commit, which a power failure then undoes in the file"
    copied_replica_is_trusted in replication: "a replica in a data directory that was restored from an old copy still counts as in sync"
    first_state_is_lost_in_a_crash in replication: "a new replica that crashes before it has created its file loses the commits that it has acknowledged"
    unreadable_file_counts_as_missing in replication: "a replica takes a file that it cannot examine for a missing one"
}

quorate_machine::retired_bugs! {
    leads_outside_the_set promise_is_forgotten one_token_twice log_begins_anew_unread
    late_news_shrinks_the_set replaced_copies_keep_their_window set_shrinks_below_its_copies
    full_windows_keep_their_beginning tokens_are_written_once commits_wait_in_silence
    takeovers_fetch_in_circles large_changes_fit_no_message
}
