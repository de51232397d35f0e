//! The bugs that are planted in this package, for the simulator to find: see [`quorate_machine::planted`].

quorate_machine::bugs! {
    any_bytes_will_do in content: "what a peer sends is taken for what was asked for"
    liars_are_asked_again in content: "who has sent something else is asked for the same again"
    one_peer_is_enough in content: "content whose first provider is gone is not fetched from another"
    fetches_belong_to_the_first in content: "when the reader who asked first gives up, the others who wait for the same get nothing"
    each_reader_fetches in content: "two who want the same fetch it twice"
    silence_is_waited_out in content: "a provider that says nothing any more is waited for without end"
    who_lacks_a_part_lacks_all in content: "who lacks a part of it is asked for no other, and two damaged copies are as good as none"
    what_is_lacking_is_still_served in content: "a part that a node finds it lacks stays among those that it is serving, until it serves no more"
    what_is_lacking_is_waited_for in content: "who has some of it is waited for with a part that it has said it lacks"
    busy_providers_count_as_silent in content: "a part that comes is no sign of life, so a provider that owes something for ten seconds on end is given up"
    lost_providers_are_not_waited_for in content: "when the only provider is cut off in the middle of a long fetch, the readers are told at once that nobody has it"
    former_providers_owe_for_ever in content: "parts that were asked of a peer stay so when it is gone, unless it is the one that is asked now"
    trickling_counts_as_silence in content: "a provider whose part is still coming over a thin line is given up after ten seconds"
    only_the_first_few_are_asked in content: "who has said no still counts among those that are being asked, so no more than three peers ever are"
    lingering_fetches_keep_their_room in content: "a fetch that nobody wants any more does not make room for a new one"
    what_is_given_up_is_sought in content: "further peers are sought in the very step in which the readers are told that nobody has it"
    other_readers_keep_a_fetch_alive in content: "whenever any reader leaves, all fetches linger anew, and who once said no is not asked again"
}
