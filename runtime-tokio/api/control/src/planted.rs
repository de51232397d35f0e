//! The planted bugs of the control layer, which the simulated operator finds. See
//! [`quorate_core::machine::planted`].

quorate_core::machine::bugs! {
    backup_omits_secondary_blobs in backups: "a backup has the blobs of the main store only"
    doctor_overlooks_stores in doctor: "`doctor` checks only the main store"
    restore_leaves_the_files in backups: "`app restore --at` restores the databases, but not the replicated directories"
}
