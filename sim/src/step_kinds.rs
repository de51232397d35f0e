//! Classifies a machine's steps, as a measure of coverage that needs no instrumented build.
//!
//! A step's *kind* is the set of enum variants in its effects: which records it wrote, which
//! messages it sent and which events it emitted. A rare branch nearly always shows as a rare kind.

use core::hash::{Hash, Hasher};

use quorate_machine::hasher::TraceHasher;

/// Number of an effect's outermost variants that count. Deeper ones mostly describe data.
const VARIANTS: u32 = 5;

/// Hashes only the first enum discriminants of a value, which a derived `Hash` writes as `isize`.
struct Variants {
    hasher: TraceHasher,
    left: u32,
}

impl Hasher for Variants {
    fn finish(&self) -> u64 {
        self.hasher.finish()
    }

    fn write(&mut self, _: &[u8]) {}

    fn write_isize(&mut self, discriminant: isize) {
        if self.left > 0 {
            self.left -= 1;
            self.hasher.words(discriminant as u64, 0);
        }
    }
}

/// Returns the kind of a step with these effects. Their order and number do not matter.
#[cold]
pub(crate) fn kind_of_step<E: Hash>(effects: &[E]) -> u64 {
    let variants = |effect: &E| {
        let mut variants = Variants { hasher: TraceHasher::new(0), left: VARIANTS };
        effect.hash(&mut variants);
        variants.finish()
    };
    combine(effects.iter().map(variants).collect())
}

fn combine(mut hashes: Vec<u64>) -> u64 {
    hashes.sort_unstable();
    hashes.dedup();
    hashes.into_iter().fold(0, u64::wrapping_add)
}

#[cfg(test)]
mod tests {
    use super::kind_of_step;

    #[test]
    fn only_the_set_of_variants_counts() {
        let kind = |effects: &[Result<Option<u8>, &str>]| kind_of_step(effects);
        assert_eq!(kind(&[Ok(Some(1)), Err("a")]), kind(&[Err("b"), Ok(Some(2)), Ok(Some(3))]));
        assert_ne!(kind(&[Ok(Some(1))]), kind(&[Ok(None)]));
        assert_ne!(kind(&[Ok(None)]), kind(&[Ok(None), Err("a")]));
    }
}
