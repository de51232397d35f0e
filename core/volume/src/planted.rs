//! The planted bugs of this package, which the simulator must find. See
//! [`quorate_machine::planted`].

quorate_machine::bugs! {
    flush_skips_the_replicas in volume: "a flush returns before the in-sync set has its writes"
    flush_skips_the_local_log in volume: "a flush returns before the primary's own log is durable"
    acknowledged_before_the_fsync in volume: "a replica acknowledges a change before its log is durable"
    previous_log_is_not_synced in volume: "after a checkpoint has begun, an fsync covers only the new log file"
    image_is_written_before_the_log in volume: "a checkpoint writes blocks to the image whose changes are not durable in the log"
    checkpoint_precedes_the_image in volume: "a checkpoint is recorded before the image is durable"
    stale_entries_are_replayed in volume: "recovery replays the entries that an earlier generation has left in the log"
    replayed_log_is_not_synced in volume: "recovery writes changes to the image that are only in the page cache"
    damaged_log_passes_for_torn in volume: "a log that has lost acknowledged entries is taken for one with a torn tail"
    reads_are_not_verified in volume: "a damaged block is returned to the program"
    leaves_are_not_verified in volume: "damaged checksums are trusted"
    reads_skip_the_frozen_batch in volume: "a read during a checkpoint misses the blocks that it has not written yet"
    late_repair_overwrites_a_write in volume: "a repair that arrives after a write to its block undoes the write"
    discard_misses_recent_writes in volume: "a discard leaves the blocks that were written since the last change"
    discards_keep_their_data in volume: "discarded blocks stay in the image"
    emptied_leaves_are_not_compared in volume: "catching up skips the ranges that are empty on the source"
    replacement_is_not_recorded in volume: "a crash while a replica catches up leaves a mix of two states"
    received_image_is_not_synced in volume: "a replica that has caught up counts before its image is durable"
    adopted_image_is_rolled_back in volume: "recovery undoes a catch-up that had finished"
    logged_promise_is_forgotten in volume: "after a crash, a replica accepts a primary that it had fenced"
    replacement_loses_its_point in volume: "the retention removes the restore point to which a catch-up would roll back"
    undo_header_precedes_its_records in volume: "an undo file counts records that are not durable"
    merge_keeps_later_blocks in volume: "removing a restore point appends blocks that the earlier one has"
}
