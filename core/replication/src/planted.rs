//! The bugs that are planted in this package, for the simulator to find: see [`quorate_machine::planted`].

quorate_machine::bugs! {
    half_of_them_will_do in replication: "a commit is acknowledged once half of the copies have it"
    fewer_copies_will_do in replication: "commits go on with fewer copies than were asked for"
    goes_on_before_the_registry_knows in replication: "a silent copy is not waited for before the registry has it out of the set"
    who_is_being_added_does_not_count in replication: "a copy that may be in the set already is not waited for"
    added_before_it_has_all in replication: "a copy is added to the set before it has every acknowledged commit"
    leads_outside_the_set in replication: "a copy that may lack commits takes over"
    promise_is_forgotten in replication: "a copy that was restarted takes changes from a primary that was overtaken"
    acknowledged_before_it_is_durable in replication: "a copy says that it has a change before its disk does"
    one_token_twice in replication: "a primary that was restarted goes on under its old token"
    numbers_alone_are_compared in replication: "a copy with as many changes is taken for one with the same changes"
    nothing_is_set_aside in replication: "commits that nobody else has are overwritten"
    compares_for_ever in replication: "a copy that was brought a whole state is taken for one that still lacks it, so that no program begins"
    damaged_copies_count in replication: "a copy whose file was lost or damaged counts as if it had everything"
    log_begins_anew_unread in capture: "the log may begin anew before all of it was read"
    missed_commits_are_not_counted in capture: "nobody notices that the log began anew twice"
    silent_member_is_not_waited_for in replication: "a commit does not wait for a member of the set that has not said yet where it stands"
    every_thousandth_change_is_left_out in replication: "where all is written down anew the change itself is not"
    late_news_shrinks_the_set in replication: "a primary believes what the registry said before, and waits for fewer copies"
    changes_are_taken_across_a_gap in replication: "a copy takes any change with a higher number than its last, though one before it was lost"
    replaced_copies_keep_their_window in replication: "a copy that was brought a whole state keeps the changes of before in memory, and judges others by them when it leads"
}
