//! Deliberate bugs in this package that the simulator must find: see [`quorate_machine::planted`].

quorate_machine::bugs! {
    greeting_never_repeated in handshake: "a lost Hello is not resent"
    equal_if_as_many_chains in sync: "two nodes are considered in sync if they have the same number of chains"
    backoff_without_bound in sync: "the backoff after failed syncs with a peer grows without bound"
    window_ignored in transfer: "pages are sent as fast as they can be read, without waiting for acknowledgements"
    pages_of_one_length in transfer: "pages are as large on a slow link as on a fast one, and block other messages"
    who_is_silent_is_forgotten in overlay: "unresponsive nodes are never visited again, so a partitioned mesh never merges"
    links_are_never_given_up in overlay: "the node through which all others join stays connected to all of them"
    any_word_is_believed in overlay: "all entries that a peer announces are requested and tracked, without a limit"
    word_is_not_passed_on in overlay: "a node that fetched an entry does not announce it to its neighbours"
    no_tree_grows in overlay: "no broadcast tree forms, so every entry of a busy author must be requested"
    push_is_not_waited_for in overlay: "an entry is requested although it is being pushed"
    liars_are_asked_on in overlay: "a peer that never delivers the entries that it announces still gets the first request"
    credit_is_not_renewed in streams: "a sender that has used up its credit is never granted more"
    credit_for_what_has_come in streams: "credit is granted for received bytes even if they are unread"
    one_stream_until_it_is_done in streams: "one stream is sent completely before the next is served"
    data_in_flight_is_unlimited in streams: "a connection fills the queue of a slow link, in which votes then wait"
    paced_window_never_grows in streams: "a paced connection uses a fraction of a long link"
    hurry_never_ends in streams: "data written to a stream after urgent data is also treated as urgent"
    limit_is_for_each_peer in streams: "the upload limit is applied to each peer separately"
    first_peer_goes_on in streams: "under an upload limit, the first waiting peer is always served next"
    pages_go_before_votes in streams: "under an upload limit, the least urgent data is sent first"
    best_clock_sample_stays in failure_detection: "a peer's clock offset is updated only by a pong that is faster than all earlier ones"
    asked_means_alive in failure_detection: "a peer counts as alive because it was pinged, not because it replied"
    own_sleep_is_held_against_others in failure_detection: "a node that was paused declares its peers dead"
    neighbours_are_thrown_out in overlay: "a node with enough neighbours drops one that may need the link"
    who_comes_back_is_released in overlay: "a peer that was asked to disconnect and then restarted has its new connection closed"
    the_gone_hold_up_others in overlay: "a node with too few neighbours dials no others until its unanswered dials time out"
    who_has_it_is_told in overlay: "a node announces an entry to the peers that announced it"
    who_sent_a_part_comes_first in gap_filling: "two peers that deliver few entries at a time get all requests, and no other peer is tried"
    a_part_is_taken_for_all in gap_filling: "a gap counts as filled when only part of it has arrived"
    huge_numbers_overflow in gap_filling: "a request for the highest possible sequence number causes an arithmetic overflow"
    old_entries_have_left in transfer: "entries written more than an hour before their author's latest entry are not sent"
    one_slow_peer_holds_up_all in transfer: "no peer is sent pages while one peer does not acknowledge its pages"
    features_are_ones_own in handshake: "an older peer is assumed to support all of this node's features"
    strangers_are_remembered in handshake: "a refused peer retains its handshake slot after it disconnects"
    everybody_answers in lan: "every node answers a LAN query, however many others already have"
    any_other_announcement_is_news in providers: "a delayed announcement replaces a newer one"
    announcements_are_not_paced in providers: "announcements are not rate-limited, so one node can keep all others busy"
    reset_overtakes_what_has_come in streams: "a stream's unread data is lost when the peer resets the stream"
    long_entries_fit_no_page in transfer: "an entry larger than a page is always deferred to the next page, so neither it nor any later entry is sent"
    who_leaves_takes_back_the_rest in streams: "a stream that is ended and then released is reset before all of its data has been sent"
    announcements_are_told_as_new in providers: "an announcement is relayed with its full TTL instead of the remaining TTL"
    late_data_breaks_the_connection in streams: "data that was in flight when its stream was closed counts as a protocol violation"
    long_pages_get_no_more_time in transfer: "a page times out after twenty seconds, regardless of how many bytes must be sent before its acknowledgement"
    visits_only_with_room in overlay: "a node with enough neighbours does not connect to a provider that it needs"
    the_silent_rest_ever_longer in overlay: "the dial backoff for an unresponsive node grows to a quarter of an hour instead of half a minute"
    a_majority_founds in bootstrap: "a mesh is founded once a majority of the seeds are unjoined, rather than all of them"
}

quorate_machine::retired_bugs! {
    gap_outlives_its_link gap_timer_stands_still session_never_expires half_decoded_is_enough
    stalled_transfer_kept sent_means_arrived dead_parent_stays prunes_are_not_heeded
    who_withholds_is_parent_again entries_cross_by_word words_cross_on_long_links
    near_ones_are_not_sought window_stays_small end_overtakes_the_rest quiet_time_is_saved_up
    quiet_peer_makes_up_for_it ping_timer_stands_still announcements_go_on_unchecked
    announcements_are_not_refreshed announcements_never_expire withdrawals_are_not_told
    tables_are_not_compared earlier_lives_have_the_last_word all_who_have_it_answer
    last_page_comes_early gone_streams_keep_their_credit what_was_sought_stays_sought
    suspects_have_no_least_time only_answers_are_signs_of_life only_unknown_nodes_are_lacked
    quiet_class_makes_up_for_it resets_wake_no_writer as_many_subjects_are_no_news
    questions_grow_rare_without_bound ended_streams_are_left_in_silence who_leaves_keeps_its_turn
    silent_strangers_never_fail nudges_in_a_session_are_lost only_who_showed_a_gap_is_asked
    pages_begin_with_the_newest_chain many_short_entries_are_few idle_trees_are_never_forgotten
    every_seed_founds
}
