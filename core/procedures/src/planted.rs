//! The planted bugs of this package, which the simulator must find. See
//! [`quorate_machine::planted`].

quorate_machine::bugs! {
    restore_outlives_a_move in procedures: "a prepared restore is applied although the application has run on another node since"
    restore_leaves_the_files in procedures: "`app restore --at` restores the databases, but not the replicated directories"
    mark_is_removed_before_replication in procedures: "a restore ends while a replica has only some of the restored databases"
    earlier_mark_is_abandoned in procedures: "a restore that changes nothing removes the mark of an interrupted one"
    offline_restore_is_not_fenced in procedures: "a restore that has lost the lock still makes its node the only in-sync replica"
    history_trusts_the_local_registry in procedures: "a replica that is cut off records its old state as the present one"
    late_replies_share_a_running_sync in procedures: "a reply is released by a sync that began before its write"
    failed_increment_is_dropped in procedures: "an increment whose upload has failed is dropped, although the baseline has moved on"
    positions_are_read_after_the_snapshot in procedures: "a commit during a snapshot counts as shipped, although the snapshot lacks it"
    increment_skips_a_later_database in procedures: "an increment has rows that refer to a file which it lacks"
    overtaken_snapshot_gets_no_increment in procedures: "a restore prefers an earlier snapshot's increments to a snapshot that has more commits"
    increments_are_listed_last in procedures: "retention takes the increments of a snapshot that was stored between its listings for orphans"
    last_snapshot_counts_as_newest in procedures: "a restore overlooks increments that continue past the last snapshot"
    first_attempt_stays_in_the_part in procedures: "a part keeps the bytes of a replica that has failed, before those of the next one"
    short_copy_is_accepted in procedures: "a copy of a database that ends early counts as delivered"
    failed_release_is_repeated in procedures: "a release command that has failed runs again without an operator"
    release_is_recorded_before_replication in procedures: "a release counts as done while only the primary has its commits"
    release_outlives_its_lock in procedures: "a node that has lost the lock begins a release, whose undo discards the next primary's commits"
    undo_ends_before_replication in procedures: "a failed release counts as undone while a replica still has its changes"
    undo_outlives_a_stop in procedures: "undoing a failed release discards what an operator has changed while the application was stopped"
    job_runs_at_every_start in procedures: "a job runs whenever its program starts, without a claim"
    order_is_not_claimed in procedures: "several nodes order one certificate at once"
    sharing_overwrites_a_new_value in procedures: "a node that passes a secret on brings its previous value back"
}
