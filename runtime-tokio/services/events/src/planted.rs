//! The [planted bugs](quorate_core::machine::planted) of this package, which the simulated operator finds.

quorate_core::machine::bugs! {
    zone_gap_is_not_reported in events: "subscribers are not told that events from another zone were lost"
}
