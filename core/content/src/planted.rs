//! This package's planted bugs, which the simulator must find. See [`quorate_machine::planted`].

quorate_machine::bugs! {
    liars_are_asked_again in content: "a peer that sent an invalid part is asked for the same part again"
    fetches_belong_to_the_first in content: "when the first reader cancels, the other readers waiting for the same part get nothing"
    who_lacks_a_part_lacks_all in content: "a provider that is missing one part gets no requests for other parts, so a blob cannot \
         be read from two damaged copies"
    what_is_lacking_is_still_served in content: "a failed disk read still counts towards the peer's limit of concurrent reads, until the \
         node stops serving that peer"
    what_is_lacking_is_waited_for in content: "a fetch keeps waiting for a part that the provider has reported as missing"
    former_providers_owe_for_ever in content: "requests outstanding at a disconnected peer are not released unless that peer is the current provider"
    trickling_counts_as_silence in content: "a provider times out after ten seconds although its part is still arriving over a slow link"
    only_the_first_few_are_asked in content: "peers that replied negatively still count as pending queries, so at most three peers are ever queried"
    lingering_fetches_keep_their_room in content: "an idle fetch is not evicted to make room for a new one"
}
