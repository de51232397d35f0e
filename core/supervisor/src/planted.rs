//! The planted bugs of this package, which the simulator must find. See
//! [`quorate_machine::planted`].

quorate_machine::bugs! {
    starts_without_rereading in supervisor: "a new lock holder starts the program without checking that its zone is still the primary"
    watchdog_ignores_the_zone_lease in supervisor: "a program keeps running after the lease from its zone witness has expired"
    attests_without_a_quorum in supervisor: "a node offers its replica to a standby zone on the basis of a local read"
    standby_forgotten_at_shutdown in supervisor: "a node that shuts down takes its standby replicas for its own databases"
    stale_views_revoke_tickets in supervisor: "a node that has just started tells a standby zone that its ticket was revoked"
    lossless_is_ignored in supervisor: "a promotion that must be lossless proceeds with a method that can lose commits"
    forced_promotion_skips_the_fencing in supervisor: "a forced promotion under the fail-safe policy does not wait for the old primary zone's lease to end"
    handover_skips_verification in supervisor: "a zone completes a handover without reading its replica, which may be corrupt"
    handover_ignores_the_lock in supervisor: "a zone hands over once no node reports the program, although one still holds the lock"
    abandoned_switchover_never_expires in supervisor: "a switchover that cannot complete stays pending after its command was interrupted"
    exact_restore_gets_a_margin in supervisor: "a restore to just before a release loses the last seconds of an application with files"
    program_starts_during_a_restore in supervisor: "a program starts although a restore has replaced only some of its databases"
    replicas_leave_during_a_stop in supervisor: "a node that shuts down closes its replicas while the primary still saves its program's data"
    busy_disk_ends_a_stop in supervisor: "a node gives up its lease because the last capture of a planned stop keeps its disk busy"
    lapsed_stop_is_taken_over in supervisor: "a standby takes over as soon as a node loses its lease during a planned stop, without its last files"
    stalled_primary_keeps_its_lock in supervisor: "a node whose disk hangs keeps renewing the application's lease, so no other takes over"
}
