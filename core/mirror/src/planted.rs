//! The bugs that are planted in this package, for the simulator to find: see [`quorate_machine::planted`].

quorate_machine::bugs! {
    the_wall_clock_ends_leases in mirrors: "a mirror's leases end when its wall clock says so, which somebody has set ahead"
    quotas_are_not_reserved in mirrors: "whoever is trusted is let in, though the room is promised to others"
    one_store_too_many_goes in mirrors: "a collection takes from an owner that has too much also what it may have"
    asked_for_too_late in mirrors: "a store that is about to go goes, though its owner has asked for it again"
    one_owner_deletes_for_all in mirrors: "a store that several lease goes when one of them deletes it"
    removed_before_it_is_written in mirrors: "a store is removed from the disk before it is durable that it is gone"
    anybody_signs_tokens in mirrors: "the signature under a token is not checked"
    tokens_are_for_ever in mirrors: "a token lets its owner in after it was taken back"
    any_entry_passes_the_audit in mirrors: "an audit takes whatever entry is shown"
    silence_is_forgiven in mirrors: "a mirror that does not answer a challenge is asked another one"
    lost_until_the_next_renewal in mirrors: "an owner whose store a mirror let go offers it again when its lease would have been renewed: after days"
    tokens_grant_the_usual in mirrors: "an owner gets the usual quota, whatever its token says"
    absent_owners_are_never_told in mirrors: "an owner that was away never hears that its store is held no more"
    quotas_go_with_trust in mirrors: "who is trusted no more loses its quota before its lease is over"
    what_is_missed_most_goes in mirrors: "of an owner that has too much the stores of the highest priority go first"
    members_for_ever in mirrors: "who has left the mirror's mesh still gets in"
    spared_until_the_restart in mirrors: "a store that was leased again in time goes after all once the mirror restarts"
    priority_waits_for_the_renewal in mirrors: "another priority counts only once the lease is renewed"
    renewals_are_charged_again in mirrors: "a renewal has to find room like a new lease, so that its store counts twice and is refused"
    time_begins_anew_with_each_start in mirrors: "a mirror's time begins at zero after a restart, so that leases and grace periods last longer by all its earlier lives"
}
