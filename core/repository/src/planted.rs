//! This package's planted bugs, which the simulator must find. See [`quorate_machine::planted`].

quorate_machine::bugs! {
    backups_trust_their_lock in repository: "a backup checks its chunks only before it writes its manifest, so one that is paused in between \
         succeeds without them"
    prunes_trust_their_lock in repository: "a prune that has condemned chunks deletes them without looking for new manifests"
    condemned_chunks_count_as_stored in repository: "a backup succeeds with a chunk that a paused prune is about to delete"
    retried_deletions_count_as_settled in repository: "a prune lifts a condemnation although an unanswered deletion may still arrive"
    condemned_chunks_are_used_again in repository: "a backup refers to chunks that a killed prune has condemned, and so fails every time"
    backups_ignore_running_prunes in repository: "a backup reuses unreferenced chunks while a prune is running, and fails when they are deleted"
}
