//! Which quarantined files are deleted to make room for newer ones.
//!
//! A quarantined file may be the only copy of data that was never replicated. So the newest ones
//! are always retained, and so is everything that a node had before replication began.

use alloc::vec::Vec;

/// Maximum number of quarantined files per database.
pub const MAX_DATABASES: usize = 4;
/// Maximum number of earlier extractions of a directory whose quarantined files are retained.
pub const MAX_EXTRACTIONS: usize = 4;
/// Maximum number of deleted artifacts whose written files are retained.
pub const MAX_ARTIFACTS: usize = 32;

/// When something was quarantined. Later values compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Added<T> {
    /// The node had it before replication began. It is never deleted, and does not count towards
    /// the limit.
    Original,
    /// At this time or sequence number.
    At(T),
    /// By the caller. It is the newest even if the clock has been set back.
    JustNow,
}

/// Returns those of `all` to delete so that the newest `limit` remain, oldest first. The newest one
/// remains under any limit.
pub fn select_pruned<T: Ord, F>(
    all: impl IntoIterator<Item = (Added<T>, F)>,
    limit: usize,
) -> Vec<F> {
    let mut prunable: Vec<_> = all.into_iter().filter(|it| it.0 != Added::Original).collect();
    prunable.sort_by(|a, b| a.0.cmp(&b.0));
    prunable.truncate(prunable.len().saturating_sub(limit.max(1)));
    prunable.into_iter().map(|(_, file)| file).collect()
}
