//! The bugs that are planted in the host. The simulator does not run it: each is found by a test beside its place, on
//! simulated lines. See [`quorate_core::machine::planted`].
#![allow(dead_code, unreachable_pub, reason = "no hunt reads this list")]

quorate_core::machine::bugs! {
    both_hang_up in connections: "of two nodes that dial each other at once, each hangs up on the other"
    lost_relay_is_counted_on in relays: "who has lost its connection to a node is still taken for the way there"
}
