//! The planted bugs of the host. The simulator does not run the host, so each bug is detected by a
//! unit test on simulated links, next to the affected code. See [`quorate_machine::planted`].
#![allow(
    dead_code,
    unreachable_pub,
    reason = "the simulator's search for planted bugs does not read this list"
)]

quorate_machine::bugs! {
    both_hang_up in connections: "when two nodes dial each other simultaneously, each closes the other's connection"
    lost_relay_is_counted_on in relays: "a relay that has lost its connection to the target is still treated as the only route to it"
}
