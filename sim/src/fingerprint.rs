//! Failure fingerprints, which decide whether two failures are the same.
//!
//! A fingerprint is the kind of failure and its reason, without the parts that vary between runs:
//! node numbers, sequence numbers, hashes and the lengths of lists of them. For a reason with an
//! `expected:` line (see [`mismatch`](crate::mismatch)), only the property above that line is used.
//! Shrinking preserves the fingerprint, so that it does not switch to a different bug. Replaying a
//! capsule compares fingerprints to report whether changed code still fails in the same way.

use core::fmt;

use crate::outcome::{Failure, FailureKind};
use crate::violation::{LIMITS, property_of};

/// Minimum length at which a word made only of the letters `a` to `f` is treated as a hash.
const HASH_LETTERS_MIN: usize = 6;

/// A failure without the details that vary between runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint {
    /// The kind of failure.
    pub kind: FailureKind,
    /// The reason, or the property of an expected/actual report, with `#` in place of each number,
    /// hash or list of them.
    pub shape: String,
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.shape)
    }
}

impl Failure {
    /// Returns the failure's [`Fingerprint`].
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        // The expected and actual values change while a run is shrunk; the property does not.
        let reason = self.reason.rsplit_once(LIMITS).map_or(&*self.reason, |(reason, _)| reason);
        let property = property_of(reason).unwrap_or(reason);
        Fingerprint { kind: self.kind, shape: shape(property) }
    }
}

fn shape(reason: &str) -> String {
    let mut shape = String::new();
    let mut rest = reason;
    while let Some(first) = rest.chars().next() {
        let end = rest.find(|c: char| !c.is_alphanumeric()).unwrap_or(rest.len());
        if end == 0 {
            shape.push(first);
            rest = &rest[first.len_utf8()..];
            continue;
        }
        let (word, after) = rest.split_at(end);
        if varies(word) {
            // Remove a minus sign before the number, but not a hyphen in a name.
            let signed = shape.strip_suffix('-').filter(|s| !s.ends_with(char::is_alphanumeric));
            shape.truncate(signed.map_or(shape.len(), str::len));
            shape.push('#');
        } else {
            shape += word;
        }
        rest = after;
    }
    while shape.contains("#, #") {
        shape = shape.replace("#, #", "#");
    }
    shape
}

fn varies(word: &str) -> bool {
    let hex = |b: u8| matches!(b, b'a'..=b'f');
    word.bytes().any(|b| b.is_ascii_digit())
        || (word.len() >= HASH_LETTERS_MIN && word.bytes().all(hex))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_hashes_are_taken_out_and_words_are_not() {
        let same = [
            ("node 1 holds -3, [4, 5] was added", "node 12 holds 0, [1] was added"),
            ("lacks Link { author: 01ab, hash: deadbeef }", "lacks Link { author: 99, hash: 7 }"),
            ("it panicked (core/src/dag.rs:17:4)", "it panicked (core/src/dag.rs:180:44)"),
        ];
        for (one, other) in same {
            assert_eq!(shape(one), shape(other));
        }
        assert_eq!(shape("node 3 of half-open n-5"), "node # of half-open n-#");
        assert_ne!(shape("node 1 is down"), shape("node 1 is no member"));
        assert_eq!(shape("a decade: ünsafe"), "a #: ünsafe");
    }

    #[test]
    fn only_the_property_of_a_report_is_in_its_fingerprint() {
        let fingerprint = |reason: String| {
            let (time, kind) = (crate::SimTime::ZERO, FailureKind::Invariant);
            Failure { step: 0, time, node: None, kind, reason }.fingerprint()
        };
        let first = fingerprint(crate::mismatch("node 1 must keep its vote", "abc", "abd"));
        let second = fingerprint(crate::mismatch("node 2 must keep its vote", &Some(1), &()));
        let other = fingerprint(crate::mismatch("node 1 must keep its log", "abc", "abd"));
        assert_eq!(first.shape, "node # must keep its vote");
        assert_eq!(first, second);
        assert_ne!(first, other);
    }
}
