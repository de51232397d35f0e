//! What a retention policy may delete.
//!
//! Any other manifest may belong to a backup that has yet to fail. So retention deletes a backup
//! only if the caller's own, which has committed, is later and can replace it. The latest committed
//! backup of each kind therefore stays, however the retentions interleave.

use alloc::vec::Vec;

/// What retention knows about a backup in the listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Whether an [`Inventory`](crate::Inventory) that was begun after the listing has its chunks.
    pub is_whole: bool,
    /// Whether the caller's backup has every kind of data that this one has, and is no older.
    pub is_replaced: bool,
}

/// Returns the indexes in `all` of the backups to delete, now that the one at `own` has committed.
/// `all` is in the order of the ids. `policy` selects the expired ones among the indexes that it is
/// given. A backup that is not whole expires, but displaces no whole one.
pub fn expired(
    all: &[Standing],
    own: usize,
    policy: impl Fn(&[usize]) -> Vec<usize>,
) -> Vec<usize> {
    if !all[own].is_whole {
        return Vec::new();
    }
    let listed: Vec<usize> = (0..=own).collect();
    let whole: Vec<usize> = (0..=own).filter(|at| all[*at].is_whole).collect();
    let broken = policy(&listed).into_iter().filter(|at| !all[*at].is_whole);
    let expired = policy(&whole).into_iter().chain(broken);
    expired.filter(|at| *at < own && all[*at].is_replaced).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: Standing = Standing { is_whole: true, is_replaced: true };
    const BROKEN: Standing = Standing { is_whole: false, ..WHOLE };

    fn keep_two(all: &[Standing], own: usize) -> Vec<usize> {
        expired(all, own, |some| some[..some.len().saturating_sub(2)].to_vec())
    }

    #[test]
    fn only_whole_backups_up_to_the_callers_displace_others() {
        assert_eq!(keep_two(&[WHOLE, WHOLE, WHOLE], 2), [0]);
        assert_eq!(keep_two(&[BROKEN, WHOLE, BROKEN, WHOLE], 3), [0]);
        assert!(keep_two(&[WHOLE, WHOLE, WHOLE, WHOLE], 1).is_empty());
        assert!(keep_two(&[WHOLE, WHOLE, WHOLE, BROKEN], 3).is_empty());
        assert!(keep_two(&[Standing { is_replaced: false, ..WHOLE }, WHOLE, WHOLE], 2).is_empty());
    }
}
