//! The planted bugs of the control layer, which the simulated operator finds. See
//! [`quorate_core::machine::planted`].

quorate_core::machine::bugs! {
    backup_omits_secondary_blobs in backups: "a backup has the blobs of the main store only"
    doctor_overlooks_stores in doctor: "`doctor` checks only the main store"
    restore_forgets_the_limits in backups: "a restored registry has the default limits"
    restored_revisions_are_long in backups: "a restored cluster's revisions have more digits than Lua keeps"
    restore_ignores_the_host_name in backups: "the restoring node takes the name of the node that made the backup"
    snapshots_go_to_an_empty_mount_point in backups: "snapshots start again from 1 in the folder below an unmounted disk"
    audit_retention_trusts_the_clock in audit: "a clock that is ahead once expires the audit log"
    audit_log_is_read_again in audit: "each new audit record causes the whole day to be read"
    mirror_token_is_dropped in mirrors: "`mirror use` with an address discards the saved token"
    empty_owner_keeps_its_new_store in mirrors: "an owner that has only its key leases a new store instead of its earlier one"
    lost_founder_cannot_be_removed in membership: "nobody can remove a founder whose key is lost"
    copied_node_is_admitted in membership: "two machines with one key both join and write"
    revoked_voter_is_called_removed in membership: "a voter whose key was revoked is reported as removed"
    ipv6_seeds_get_no_advice in bootstrap: "`doctor` does not say that IPv6 seeds need another listen address"
    reference_text_is_stored in content: "`put` accepts the reference to a blob that the store lacks"
}
