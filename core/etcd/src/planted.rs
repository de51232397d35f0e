//! The planted bugs of this package, which the simulator must find. See
//! [`quorate_machine::planted`].

quorate_machine::bugs! {
    lost_writes_not_fenced in etcd: "a write whose response was lost can still take effect after it was repeated"
    lost_writes_always_repeated in etcd: "a write whose response was lost is repeated although it took effect"
    deposed_leader_renews_leases in etcd: "a renewal counts although the etcd leader that made it had been replaced"
    grants_repeat_their_id in etcd: "a grant is repeated with the same id, so a late one brings a revoked lease back"
    eviction_without_waiting in etcd: "a holder that was asked to step down loses its lock before its lease time has passed"
    grant_ignores_the_holder in etcd: "a lock is granted without checking that it is still free"
    reload_keeps_the_watches in etcd: "a watch continues across changes that etcd has compacted"
}
