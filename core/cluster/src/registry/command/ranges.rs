//! Ranges of keys.

use core::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The prefix of Quorate's own keys, which no range includes.
pub const RESERVED_PREFIX: &[u8] = b".quorate/";

/// The first key after those with [`RESERVED_PREFIX`].
const RESERVED_END: &[u8] = b".quorate0";

/// One key, or a range of keys in byte order.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Keys {
    /// One key.
    One(Bytes),
    /// The keys from `start` up to, but not including, `end`.
    Range {
        /// The first key.
        start: Bytes,
        /// The key after the last one, or `None` for all keys from `start` on.
        end: Option<Bytes>,
    },
}

/// The bounds of consecutive keys, none of which is reserved.
pub(in crate::registry) type Span = (Bound<Bytes>, Bound<Bytes>);

impl Keys {
    /// Returns the keys that begin with `prefix`.
    #[must_use]
    pub fn prefix(prefix: impl Into<Bytes>) -> Keys {
        let start: Bytes = prefix.into();
        let end = start.iter().rposition(|byte| *byte < u8::MAX).map(|last| {
            let mut end = start[..=last].to_vec();
            end[last] += 1;
            Bytes::from(end)
        });
        Keys::Range { start, end }
    }

    /// Returns whether `key` is one of these keys, and is not reserved.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        let is_within = match self {
            Keys::One(one) => one == key,
            Keys::Range { start, end } => {
                &start[..] <= key && end.as_ref().is_none_or(|end| key < &end[..])
            }
        };
        is_within && !key.starts_with(RESERVED_PREFIX)
    }

    /// Returns a prefix that all of these keys have.
    #[must_use]
    pub fn common_prefix(&self) -> Bytes {
        match self {
            Keys::One(key) => key.clone(),
            Keys::Range { start, .. } if *self == Keys::prefix(start.clone()) => start.clone(),
            Keys::Range { start, end } => {
                let end = end.iter().flatten();
                start.slice(..start.iter().zip(end).take_while(|(a, b)| a == b).count())
            }
        }
    }

    pub(in crate::registry) fn bytes(&self) -> usize {
        match self {
            Keys::One(key) => key.len(),
            Keys::Range { start, end } => start.len() + end.as_ref().map_or(0, Bytes::len),
        }
    }

    /// Returns the parts before and after the reserved keys.
    pub(in crate::registry) fn spans(&self) -> impl DoubleEndedIterator<Item = Span> + use<> {
        let spans = match self {
            Keys::One(key) => {
                let span = || (Bound::Included(key.clone()), Bound::Included(key.clone()));
                [self.contains(key).then(span), None]
            }
            Keys::Range { start, end } => {
                let (first, after) =
                    (Bytes::from_static(RESERVED_PREFIX), Bytes::from_static(RESERVED_END));
                let span = |start: &Bytes, end: Option<&Bytes>| {
                    let bound = end.cloned().map_or(Bound::Unbounded, Bound::Excluded);
                    end.is_none_or(|end| start < end)
                        .then(|| (Bound::Included(start.clone()), bound))
                };
                let end = end.as_ref();
                [
                    span(start, Some(end.map_or(&first, |end| end.min(&first)))),
                    span(start.max(&after), end),
                ]
            }
        };
        spans.into_iter().flatten()
    }
}
