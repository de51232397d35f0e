//! Damage to a file at rest. The simulator does not know a system's files, so it delivers damage as
//! an operation: see [`Plan::with_damage`](crate::Plan::with_damage).

use serde::{Deserialize, Serialize};

use crate::prng::Rng;

/// What happens to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum DamageKind {
    /// One bit changes.
    Flip,
    /// The file loses its end.
    Truncate,
    /// The file's end is overwritten with zeros.
    Zero,
    /// The file disappears.
    Delete,
    /// The file is replaced by an earlier version.
    OlderCopy,
    /// Every read fails.
    Unreadable,
}

/// One case of damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Damage {
    /// What happens.
    pub kind: DamageKind,
    /// Selects the file, and the place in it.
    pub pick: u64,
}

impl Damage {
    /// Returns damage of any kind, at any place.
    pub fn draw(rng: &mut Rng) -> Damage {
        use DamageKind::{Delete, Flip, OlderCopy, Truncate, Unreadable, Zero};
        let kinds = [Flip, Truncate, Zero, Delete, OlderCopy, Unreadable];
        Damage { kind: kinds[rng.below(kinds.len() as u64) as usize], pick: rng.next_u64() }
    }

    /// Returns which of `count` files is damaged, unless there is none.
    #[must_use]
    pub fn choose(self, count: usize) -> Option<usize> {
        (self.pick >> 32).checked_rem(count as u64).map(|index| index as usize)
    }

    /// Returns the damaged contents of a file, or `None` if it can no longer be read. Without an
    /// `older` version, an older copy is a prefix.
    #[must_use]
    pub fn apply(self, bytes: &[u8], older: Option<&[u8]>) -> Option<Vec<u8>> {
        let at = (self.pick as u32 as usize >> 3).checked_rem(bytes.len()).unwrap_or(0);
        let mut damaged = bytes.to_vec();
        match (self.kind, older) {
            (DamageKind::Delete | DamageKind::Unreadable, _) => return None,
            (DamageKind::OlderCopy, Some(older)) => return Some(older.to_vec()),
            (DamageKind::Truncate | DamageKind::OlderCopy, _) => damaged.truncate(at),
            (DamageKind::Zero, _) => damaged[at..].fill(0),
            (DamageKind::Flip, _) => {
                damaged.get_mut(at).into_iter().for_each(|byte| *byte ^= 1 << (self.pick & 7));
            }
        }
        Some(damaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_damage_changes_a_file_and_none_panics_on_an_empty_one() {
        let mut rng = Rng::new(1);
        for _ in 0..200 {
            let damage = Damage::draw(&mut rng);
            assert_ne!(damage.apply(b"contents", Some(b"old")).as_deref(), Some(&b"contents"[..]));
            assert!(damage.apply(b"", None).is_none_or(|bytes| bytes.is_empty()));
            assert!(damage.choose(3).is_some_and(|file| file < 3) && damage.choose(0).is_none());
        }
    }
}
