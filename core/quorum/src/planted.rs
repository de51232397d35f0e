//! The planted bugs of this package, which the simulator must find. See
//! [`quorate_machine::planted`].

quorate_machine::bugs! {
    hashes_pool in rollouts: "votes for two hashes of one version are counted together"
    older_signals_replace in rollouts: "a maintainer's older vote replaces the newer one if it arrives later"
    first_of_equals_stays in rollouts: "of two votes with the same timestamp, the one that arrived first wins"
    signals_never_expire in rollouts: "votes never expire"
    forged_signals_count in rollouts: "a vote's signature is not verified"
    one_short_of_a_quorum in rollouts: "a quorum needs one maintainer too few"
    floor_is_ignored in rollouts: "an older version runs after a newer one"
    run_before_it_is_written in rollouts: "the host is asked to run an action before its start is durable"
    unknown_is_tried_again in rollouts: "an action during which the node crashed is run again"
    one_more_at_a_time in rollouts: "one more node of a cluster runs concurrently than the policy allows"
    failures_are_not_counted in rollouts: "a rollout continues however many nodes fail"
    newcomers_take_nothing_back in rollouts: "a node that is added after a rollback does not follow it"
    what_was_taken_back_comes_back in rollouts: "a second rollback returns to the version that the first one reverted"
    whoever_was_stopped_is_blamed in rollouts: "an action that is interrupted by a node shutdown counts as failed"
    interrupted_for_ever in rollouts: "an action that stops its own node is run again and again"
    reported_before_it_is_through in rollouts: "a failure is reported before the previous artifact is restored"
    resumed_for_good in rollouts: "a rollout that was resumed once continues however many nodes fail"
    the_machines_fault_is_the_artifacts in rollouts: "an artifact whose command could not start never runs under another version"
    held_until_a_restart in rollouts: "a node that its operator has paused starts rollouts after a restart"
    the_lower_of_two_runs in rollouts: "of two releases that have a quorum the older one runs"
    forgiven_under_one_name in rollouts: "an artifact that is retried still counts as failed under its other versions"
    whoever_is_away_is_waited_for in rollouts: "a rollout waits for a node that is marked as away"
    nobody_knows_what_ran_before in rollouts: "after a failure the host is not given the artifact to restore"
    who_is_away_makes_room in rollouts: "the report of a node that is marked as away frees a slot for another node in its cluster"
    what_failed_before_is_put_back in rollouts: "a failed artifact counts as installed once its run is finished, and is restored after the next failure"
    expired_signals_replace_nothing in rollouts: "a vote that arrives after its own expiry is dropped, so its maintainer's older vote still counts"
    who_is_back_is_not_waited_for in rollouts: "a node that is marked as back stays excluded from the rollouts in progress"
    deadline_only_before_the_fetch in rollouts: "a reboot's deadline is checked before its artifact is fetched, but not afterwards"
    putting_back_takes_no_time in rollouts: "the wait for nodes that may be running the previous release covers the run, but not the \
         restore of the previous artifact"
    listening_is_not_prolonged in rollouts: "a backfill ends half a minute after it starts, even if data is still arriving"
    deadlines_pool in rollouts: "votes for reboots that differ only in their deadline are counted together"
    learning_stops_at_a_known_signal in rollouts: "the votes attached to a report are skipped after the first one that is already known"
    a_fetch_outruns_the_hold in rollouts: "a pause or a halt does not stop a node that has begun to fetch the artifact"
}

quorate_machine::retired_bugs! {
    other_networks_replace far_future_is_taken old_quorum_is_enough anything_is_taken_back
    hash_is_not_compared no_quarantine deadline_is_ignored each_rollout_for_itself waves_do_not_wait
    forged_reports_count acts_on_what_it_heard_first first_report_stands retried_beside_others
    standstill_is_silent reboots_need_a_newer_version waves_do_not_soak expirations_are_ignored
    one_goes_a_wave_early reports_end_with_a_restart taken_back_stays_above_the_floor
    one_of_two_hashes_runs what_may_run_again_passes_the_floor successions_count_in_any_network
    reports_during_a_run_never_count resume_bears_only_what_halted standstill_outlasts_the_retry
    signatures_fit_any_succession old_runs_count_as_installed
}
