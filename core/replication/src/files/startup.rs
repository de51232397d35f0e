//! Decides what happens to a replicated directory before its program starts.
//!
//! The archive has every acknowledged file. The local directory may be months old, or have lost
//! data in a power failure. So the archive wins unless the directory is known to continue it, and a
//! local file is deleted only if the archive once had it.

use super::{Contents, Entry, Tree};

/// Maximum size of the directories whose files are all read before a start, in bytes.
const MAX_REREAD_BYTES: u64 = 256 << 20;
quorate_machine::limit!(MAX_REREAD_BYTES: u64, 1..=65_536);
/// Opening a file takes about as long as reading this many bytes.
const OPEN_BYTES: u64 = 16 << 10;
/// Minimum size of an archive that a standby extracts before it takes over, in bytes.
const MIN_STANDBY_BYTES: u64 = 32 << 20;

/// Maximum number of transactions with which a node's interrupted starts may continue its own run.
const MAX_CONTINUED: u64 = 1 << 32;

/// Returns the archive's generation after one more transaction of the same writer. A node begins at a
/// random one, unless it [continues](is_own_generation) its own.
#[must_use]
pub fn next_generation(generation: i64) -> i64 {
    generation.wrapping_add(1)
}

/// Returns the generation that an archive gets when it is restored, so that no directory continues it.
#[must_use]
pub fn restored_generation(generation: i64) -> i64 {
    generation.wrapping_add(0x61c8_8646_80b5_83eb)
}

/// Returns whether only this node has written to the archive since its program ended here. `last` is the
/// last generation that was confirmed then. The transaction after it may have arrived all the same, and
/// so may those of starts that were interrupted.
#[must_use]
pub fn is_own_generation(last: i64, current: i64) -> bool {
    current.wrapping_sub(last).cast_unsigned() < MAX_CONTINUED
}

/// What a node knows about one replicated directory.
#[derive(Clone, Copy, Debug)]
pub struct Situation {
    /// Whether the archive has the whole directory.
    pub is_archived: bool,
    /// Whether another node has files that it has yet to import.
    pub awaits_other_node: bool,
    /// Whether this same directory had all that the archive had when the program last ended, and since
    /// then no other node and no restore has changed the archive, and the machine has not been rebooted.
    pub continues_archive: bool,
    /// Whether the local directory is empty, as it is if its volume is not mounted.
    pub is_empty: bool,
}

/// What a node does with one replicated directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// It updates the archive from the directory.
    Import,
    /// It updates the directory from the archive.
    Extract,
    /// It does not start the program, which would find its files missing.
    Refuse,
}

impl Situation {
    /// Returns what to do.
    #[must_use]
    pub fn decide(self) -> Action {
        match self {
            Situation { is_archived: false, awaits_other_node: true, is_empty: true, .. } => {
                Action::Refuse
            }
            Situation { is_archived: false, .. }
            | Situation { continues_archive: true, is_empty: false, .. } => Action::Import,
            _ => Action::Extract,
        }
    }

    /// Returns whether a standby extracts the directory now, as its takeover would. `is_own` is set if
    /// it lies in the node's data directory. Any other may be shared with the primary, or not be
    /// mounted yet.
    #[must_use]
    pub fn extracts_on_standby(self, is_own: bool) -> bool {
        is_own && !self.awaits_other_node && self.decide() == Action::Extract
    }
}

/// What an extraction does with a local file or link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposal {
    /// It is the archived one.
    Keep,
    /// It is an earlier version from the archive.
    Delete,
    /// It may exist nowhere else.
    Quarantine,
}

/// `remembered` is what the archive had at this path when the program last ran on this node.
#[must_use]
pub fn dispose(
    local: &Contents,
    archived: Option<&Contents>,
    remembered: Option<&Contents>,
) -> Disposal {
    if archived == Some(local) {
        Disposal::Keep
    } else if remembered == Some(local) {
        Disposal::Delete
    } else {
        Disposal::Quarantine
    }
}

/// Returns whether a local file was damaged since it was archived: its contents differ, although
/// nothing shows that it was written to or replaced.
#[must_use]
pub fn is_damaged(local: &Entry, archived: &Entry) -> bool {
    let version = |it: &Entry| (it.stamp.file, it.modified_ns);
    version(local) == version(archived) && local.chunks() != archived.chunks()
}

/// Returns whether a start reads even the files whose stamps are unchanged, to find damage that the
/// file system has not noticed. Larger directories would delay a failover too much.
#[must_use]
pub fn rereads_all(remembered: &Tree) -> bool {
    remembered.values().map(|it| it.stamp.length + OPEN_BYTES).sum::<u64>()
        <= MAX_REREAD_BYTES::get()
}

/// Returns whether extracting an archive with this many entries and bytes would delay a takeover
/// noticeably.
#[must_use]
pub fn is_slow_to_extract(entries: u64, bytes: u64) -> bool {
    entries.saturating_mul(OPEN_BYTES).saturating_add(bytes) >= MIN_STANDBY_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_later_transactions_of_the_same_node_continue_a_generation() {
        for last in [0, -1, i64::MAX, i64::MIN] {
            let unconfirmed = next_generation(last);
            assert!(is_own_generation(last, last) && is_own_generation(last, unconfirmed));
            assert!(!is_own_generation(unconfirmed, last));
            let restored = restored_generation(last);
            assert!(!is_own_generation(last, restored));
            assert!(!is_own_generation(last, restored_generation(restored)));
        }
    }
}
