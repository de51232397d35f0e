//! The planted bugs of the application host, which the simulated operator finds. See
//! [`quorate_core::machine::planted`].

quorate_core::machine::bugs! {
    token_outlives_its_program in confinement: "a confined program's token stays valid after the program has stopped"
    stop_without_draining in ingress: "a program is stopped while it answers requests"
    zone_gap_is_not_reported in events: "subscribers are not told that events from another zone were lost"
}
