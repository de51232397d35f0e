//! The planted bugs of this package, which the simulator must find. See
//! [`quorate_machine::planted`].

quorate_machine::bugs! {
    the_wall_clock_ends_leases in mirrors: "leases expire by the mirror's wall clock, so setting it forward ends them early"
    one_owner_deletes_for_all in mirrors: "a store with several leaseholders is removed when one of them deletes it"
    removed_before_it_is_written in mirrors: "a store is deleted from disk before its removal is durable"
    anybody_signs_tokens in mirrors: "a token's signature is not verified"
    silence_is_forgiven in mirrors: "a mirror that does not answer a challenge gets a different one"
    tokens_grant_the_usual in mirrors: "an owner gets the default quota, regardless of its token"
    what_is_missed_most_goes in mirrors: "an owner that is over quota loses its highest-priority stores first"
    spared_until_the_restart in mirrors: "a store that was leased again during its grace period is still removed after the mirror restarts"
    one_lease_is_kept_of_a_store in mirrors: "a lease's record replaces the lease records of the store's other owners"
    a_new_token_revives_the_old in mirrors: "revoked tokens become valid again when their owner is issued a new one"
    a_broken_link_ends_the_challenge in mirrors: "a challenge is not repeated if the mirror disconnects before answering it"
}
