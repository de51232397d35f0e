//! The planted bugs of this package, which the simulator must find. See
//! [`quorate_machine::planted`].

quorate_machine::bugs! {
    undone_from_the_first in activation: "deactivation undoes steps in activation order, so a running program loses its database"
    half_done_steps_stay in activation: "a failed step is not undone, although it may be partly done"
    force_counts_as_gone in activation: "a lock is released when its program is sent the kill signal, before the program has exited"
    last_capture_has_a_timeout in supervisor: "a planned stop abandons the files that are not replicated within `stop_within`"
    waiting_counts_against_stop_within in supervisor: "a program is killed during its final save, because its fsyncs have waited for the replicas"
    unsaved_data_is_handed_over in supervisor: "a node releases the lock although the replication of the program's last files has failed"
    addresses_outlive_their_lease in applications: "a virtual IP's lifetime runs to the end of the lease, so a kernel that is a second late \
         removes it after the lease"
    lapsed_leases_hold_addresses in applications: "a node that was paused assigns its virtual IP again although its lease has expired"
    starts_and_dies_for_ever in applications: "a program that exits immediately is restarted for ever and never given up"
    gone_nodes_keep_their_programs in placement: "applications on a node that went down are not placed elsewhere"
    dealt_anew in ring: "all of a ring's partitions are reassigned whenever a node joins or leaves"
    free_once_it_is_told in ring: "a partition is released when its program is asked to give it up, before the program has done so"
    heirs_wait_for_the_placer in ring: "a dead node's partitions have no owner until the placer writes a new table"
    late_claims_are_forgotten in ring: "a claim that takes effect long after it was abandoned leaves a partition with an owner that is unaware of it"
    asked_twice_whatever_it_does in services: "a non-idempotent call that may have been executed is retried"
    fences_are_not_heard in zones: "a returning zone continues to run an application that another zone has taken over"
    equal_epochs_stay in zones: "two zones that were promoted at the same time both stay primary"
    given_before_it_has_ended in zones: "a zone hands over an application's database before the program has exited"
    taken_back_with_the_same_epoch in zones: "a zone that takes an application back claims the epoch that was just granted to another zone"
    returns_without_asking in zones: "a returning zone starts its program before checking which zone is now the primary"
    waits_for_its_company in placement: "two applications with mutual affinity each wait for the other to start"
    new_lives_leave_no_gap in events: "subscribers get no gap when a publishing node restarts, and miss its events unnoticed"
    forgotten_events_leave_no_gap in events: "a slow subscriber gets no gap when its next events have been evicted"
    filters_leave_no_gap in events: "a subscriber that returns late gets no gap, although its node had dropped the subscription"
    asks_for_more_than_may_be in events: "a node with many subscriptions exceeds the pattern limit and receives no events"
    flees_its_company in placement: "an application moves away from the load of those with affinity to it, and they follow it back and forth"
    events_are_counted_by_one in events: "a follower increments its cursor by one per event instead of using the sender's sequence number"
    word_said_meanwhile_is_lost in ring: "a partition's note that is set while the previous note is being written is lost"
    reloaded_views_keep_what_is_gone in applications: "a node that reloads the registry retains keys that have been deleted"
    zone_leases_allow_no_drift in zones: "a primary zone with a slow clock uses its whole lease, with no margin for drift"
    leases_for_any_claim in zones: "a zone witness grants leases to a primary zone that it has replaced"
    the_elected_give_leases in zones: "an elected zone that is waiting for the old primary's leases to expire grants it new ones"
    the_elected_do_not_wait in zones: "an elected zone takes over without waiting for the old primary's leases to expire"
    zones_stand_though_they_hear_the_owner in zones: "a primary zone that has lost only its connection to the zone witness is replaced"
    first_events_are_not_asked_for in events: "events published before a node's announcement has propagated reach no subscriber"
    new_subjects_begin_all_anew in events: "adding a subscription makes a follower skip the events just published to its existing subscriptions"
    further_subjects_are_not_announced in events: "a node announces only the first subject that was published on it"
    updates_trust_a_fresh_start in applications: "a rolling update continues as soon as the new build is ready, although it crashes a moment later"
    updates_overlook_missing_instances in applications: "a rolling update continues while the replacement of a failed instance has not reported yet"
    spares_start_the_old_version in applications: "the spare node of a blue-green update starts the old version after a rollback"
    updates_forget_failures in applications: "a rolling update continues once the node where the new build failed has left the table"
    long_loans_get_a_fixed_margin in applications: "a virtual IP with a long lifetime outlives its lease, because the kernel's timers are coarser for long delays"
    missed_answers_add_up in applications: "a successful health check does not reset the count of failed checks"
    one_of_those_before_is_enough in applications: "an application with several dependencies starts as soon as one of them is ready"
    unwritten_tables_count_as_written in placement: "a placer treats tables as written although the write failed, and does not retry"
    windows_of_the_old_node_do_not_count in placement: "a move waits for the target node's maintenance window, but not for the source node's"
    old_moves_count_for_ever in placement: "an application that was once moved to a node moves back whenever that node returns"
    one_steady_run_counts_for_ever in applications: "one steady run resets the failure history at every later failure, so a program that \
         never starts again is never given up"
    lost_claims_count_as_won in ring: "a node whose claim of a partition failed treats the existing key as its own"
    who_goes_wakes_nobody in services: "a service's revision does not increase when one of its instances is removed"
    short_outages_add_up in applications: "a virtual IP's fault timer is not reset when the fault clears"
    far_windows_set_no_timer in placement: "a placer sets no timer for a maintenance window that opens in more than an hour"
    failed_announcement_is_forgotten in applications: "a failed `after_move` hook is never run again"
    partition_location_is_not_recorded in ring: "a program gets a transferred directory whose new location is not in the registry"
    silent_releases_erase_the_word in ring: "releasing a partition without a note erases the previous note"
    stale_replicas_attest in zones: "a replica that has left the in-sync set attests to another zone that it has every commit"
    any_departing_node_is_copied in zones: "a standby zone copies from a stale node because that node is shutting down"
    shutdowns_count_as_proof in zones: "a standby zone accepts as proof the statement of a node that is shutting down without a quorum"
    taking_back_is_lossless in zones: "a lossless promotion takes back an application that the other zone has started"
    failovers_are_lossless in zones: "a lossless promotion proceeds while the primary zone is unreachable"
    the_elected_use_any_copy in zones: "an elected zone continues from an older replica than the one with which it campaigned"
    any_whole_copy_is_the_furthest in zones: "a zone continues from the replica on the node with the highest ID, although another replica has more commits"
    rests_go_by_old_wishes in applications: "a node that gave up on a singleton uses the placement preferences from its last start to \
         decide whether to become a standby again"
    trial_passes_unobserved in deploys: "an update passes its trial as soon as the new instances are stable"
    earlier_deploy_wins in deploys: "a deploy that was slow to upload replaces a later one"
    failed_deploy_starts_the_old_version in deploys: "a deploy that fails leaves a stopped application running"
    queued_deploy_outlives_an_apply in deploys: "a deploy that is still fetching overwrites a version that was applied after it"
    deploy_starts_before_the_fetch in deploys: "a deploy stops the old version before the nodes have fetched the new one"
    rollback_returns_to_a_broken_version in deploys: "a failed deploy returns to the definition before it, although that never worked"
    failure_is_reported_before_the_rollback in deploys: "a failed deploy ends before the previous version is ready again"
    failed_deploys_displace_the_working_one in deploys: "a series of failed deploys removes the last working version from the history"
    deploy_waits_for_a_lost_spare in deploys: "a working version is given up because the node that was to try it has died"
    versions_with_data_overlap in deploys: "the new version of a program with a database starts beside the old one, without the lock"
    primary_restarts_beside_the_spare in deploys: "a stateless site restarts with a version that has not passed its trial on the spare"
}

quorate_machine::retired_bugs! {
    lapsed_holders_announce everything_moves_at_once windows_are_always_open
    moves_are_paid_for_again leaves_before_the_next_is_ready next_build_overtakes
    runs_on_beyond_its_lease hand_overs_wait_for_ever tried_once_and_never_again
    gone_instances_are_found old_zones_keep_nothing
    old_copies_take_over witnesses_elect_whoever_asks any_zone_gives_the_lease
    only_witnesses_give_leases restarted_programs_are_not_told new_builds_inherit_the_rest
    steady_runs_do_not_clear_the_rests last_words_are_not_handed_over
    renews_before_the_last_is_ready claimed_addresses_are_taken gives_way_to_who_cannot_begin
    apart_in_one_direction names_are_kept_without_the_address announcements_grow_ever_rarer
    hand_overs_outlive_the_program given_up_for_ever only_failures_clear_the_record
    holders_do_not_say_that_they_wait reloaded_views_forget_the_unread
    missed_answers_outlive_the_program one_try_takes_the_address_off
    unread_applications_lose_their_table saved_moves_survive_a_disturbance names_outlast_the_mode
    refused_releases_count_as_done
}
