//! The rights of an etcd user: any number of ranges to read, and of ranges to write.

use alloc::string::String;
use alloc::vec::Vec;

/// The keys from the first up to the second, or all from the first on.
pub type Range = (Vec<u8>, Option<Vec<u8>>);

/// What an etcd user may do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rights {
    /// The user's name.
    pub name: String,
    /// Whether it may use all keys, and administer the cluster through etcd's protocol.
    pub is_root: bool,
    pub(crate) reads: Ranges,
    pub(crate) writes: Ranges,
}

/// Sorted ranges that neither overlap nor touch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ranges(Vec<Range>);

impl Rights {
    /// The ranges may overlap, and be in any order.
    #[must_use]
    pub fn new(name: String, is_root: bool, reads: Vec<Range>, writes: Vec<Range>) -> Rights {
        let merge = |ranges| match is_root {
            true => Ranges(Vec::from([(Vec::new(), None)])),
            false => Ranges::merge(ranges),
        };
        Rights { name, is_root, reads: merge(reads), writes: merge(writes) }
    }

    /// Returns whether these rights permit everything that `other` does.
    #[must_use]
    pub fn include(&self, other: &Rights) -> bool {
        let covers = |own: &Ranges, other: &Ranges| {
            own == other || other.0.iter().all(|(start, end)| own.covers(start, end.as_deref()))
        };
        (self.is_root || !other.is_root)
            && covers(&self.reads, &other.reads)
            && covers(&self.writes, &other.writes)
    }
}

impl Ranges {
    fn merge(mut ranges: Vec<Range>) -> Ranges {
        ranges.sort();
        let mut merged: Vec<Range> = Vec::new();
        for (start, end) in ranges {
            match merged.last_mut() {
                Some((_, last)) if last.as_ref().is_none_or(|last| start <= *last) => {
                    *last = last.take().zip(end).map(|(last, end)| last.max(end));
                }
                _ => merged.push((start, end)),
            }
        }
        Ranges(merged)
    }

    /// Returns the end of the last range that starts at or before `key`.
    fn end_after(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let at = self.0.partition_point(|(start, _)| &start[..] <= key).checked_sub(1)?;
        Some(self.0[at].1.as_deref())
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.end_after(key).is_some_and(|limit| limit.is_none_or(|limit| key < limit))
    }

    pub(crate) fn covers(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        let reaches = |limit: &[u8]| start < limit && end.is_some_and(|end| end <= limit);
        self.end_after(start).is_some_and(|limit| limit.is_none_or(reaches))
    }

    /// No key is empty, so the first one is a zero byte.
    pub(crate) fn covers_all(&self) -> bool {
        self.covers(&[0], None)
    }
}
