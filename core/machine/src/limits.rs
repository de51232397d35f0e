//! Limits that the simulator can make small, so that a short run crosses every boundary.
//!
//! A limit is an ordinary constant, followed by [`limit!`](crate::limit) with the range of its
//! small values. Code reads it with `NAME::get()`. That is the constant itself, unless it runs
//! inside [`SmallLimits::apply`].
//!
//! Like [planted bugs](crate::planted), small limits exist only in a build with `--cfg planted` and
//! debug assertions. In every other build, `get` is inlined to the constant.

use alloc::vec::Vec;
use core::fmt;

/// Whether this build can make limits small.
pub const CAN_VARY: bool = cfg!(all(planted, debug_assertions));

/// Lets the simulator vary the constant `$name` within a range, and defines `$name::get()`.
///
/// The function belongs to a type with the constant's name, so importing one imports both.
///
/// ```
/// const MAX_BATCH: usize = 4_096;
/// quorate_machine::limit!(MAX_BATCH: usize, 1..=4);
///
/// assert_eq!(MAX_BATCH::get(), 4_096);
/// ```
#[macro_export]
macro_rules! limit {
    ($vis:vis $name:ident: $type:ty, $least:literal..=$most:literal) => {
        #[doc(hidden)]
        #[derive(Debug)]
        #[allow(non_camel_case_types, clippy::upper_case_acronyms, reason = "it is the constant's name")]
        $vis enum $name {}

        impl $name {
            /// Returns the limit that applies.
            #[inline]
            #[must_use]
            $vis fn get() -> $type {
                const LIMIT: &$crate::limits::Limit = &$crate::limits::Limit::new(
                    module_path!(),
                    stringify!($name),
                    $name as u64,
                    $least..=$most,
                );
                $crate::limits::small_value(LIMIT).map_or($name, |value| value as $type)
            }
        }
    };
}

/// The declaration of a limit. Created by [`limit!`](crate::limit).
#[doc(hidden)]
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limit {
    /// Independent of the module, so that moving a limit changes no seed.
    id: u64,
    module: &'static str,
    name: &'static str,
    least: u64,
    most: u64,
}

impl Limit {
    #[must_use]
    pub const fn new(
        module: &'static str,
        name: &'static str,
        production: u64,
        small: core::ops::RangeInclusive<u64>,
    ) -> Limit {
        let (least, most) = (*small.start(), *small.end());
        assert!(least <= most && most < production, "small values must be below the constant");
        let (mut id, mut rest) = (mix(mix(mix(production) ^ least) ^ most), name.as_bytes());
        while let [first, others @ ..] = rest {
            (id, rest) = (mix(id ^ *first as u64), others);
        }
        Limit { id, module, name, least, most }
    }

    /// Returns the small value for `seed`, or `None` if that seed keeps the constant.
    ///
    /// One small limit can keep a run from ever reaching another, so a seed lowers only a share of
    /// them: a quarter, a half, three quarters or all.
    #[cfg_attr(not(all(planted, debug_assertions)), expect(dead_code, reason = "nothing varies"))]
    fn draw(&self, seed: u64) -> Option<u64> {
        let choice = mix(mix(seed) ^ self.id);
        let offset = mix(choice) % (self.most - self.least + 1);
        // Halving favours the lowest values, which are crossed most often.
        let value = self.least + (offset >> ((choice >> 8) % 3));
        (choice % 4 <= seed % 4).then_some(value)
    }
}

/// The finalizer of SplitMix64.
const fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ value >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ value >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ value >> 31
}

/// The limits of one simulated run, which all of its nodes share. `Display` lists the small ones
/// that the run has read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SmallLimits {
    seed: u64,
    fixed: &'static [&'static str],
    /// The limits read so far, by ID, each with its small value if it has one.
    read: Vec<(&'static Limit, Option<u64>)>,
}

impl SmallLimits {
    /// Creates the limits that `seed` determines. Those with a name in `fixed` keep their constants.
    #[must_use]
    pub fn new(seed: u64, fixed: &'static [&'static str]) -> SmallLimits {
        SmallLimits { seed, fixed, read: Vec::new() }
    }
}

impl fmt::Display for SmallLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let small = self.read.iter().filter_map(|(limit, value)| {
            Some((limit.module.rsplit("::").next()?, limit.name, (*value)?))
        });
        let mut small: Vec<_> = small.collect();
        small.sort_unstable();
        if small.is_empty() {
            return f.write_str("none");
        }
        small.iter().enumerate().try_for_each(|(index, (module, name, value))| {
            write!(f, "{}{module}::{name} = {value}", if index == 0 { "" } else { ", " })
        })
    }
}

pub use current::small_value;

#[cfg(all(planted, debug_assertions))]
mod current {
    extern crate std;

    use core::cell::{Cell, RefCell};

    use super::{Limit, SmallLimits};

    std::thread_local! {
        /// Separate from `CURRENT`, because it is much cheaper to read.
        static IS_SET: Cell<bool> = const { Cell::new(false) };
        static CURRENT: RefCell<SmallLimits> = RefCell::default();
    }

    /// Hands the limits back, also after a panic.
    struct Applied<'a> {
        limits: &'a mut SmallLimits,
        was_set: bool,
    }

    impl Drop for Applied<'_> {
        fn drop(&mut self) {
            CURRENT.with_borrow_mut(|current| core::mem::swap(current, self.limits));
            IS_SET.set(self.was_set);
        }
    }

    impl SmallLimits {
        /// Runs `body` with these limits on the current thread.
        pub fn apply(&mut self, body: &mut dyn FnMut()) {
            CURRENT.with_borrow_mut(|current| core::mem::swap(current, self));
            let _applied = Applied { limits: self, was_set: IS_SET.replace(true) };
            body();
        }
    }

    /// Returns the limit's value in the current run, if that is small.
    #[inline]
    #[must_use]
    pub fn small_value(limit: &'static Limit) -> Option<u64> {
        if IS_SET.get() { look_up(limit) } else { None }
    }

    fn look_up(limit: &'static Limit) -> Option<u64> {
        CURRENT.with_borrow_mut(|SmallLimits { seed, fixed, read }| {
            let found = read.binary_search_by_key(&limit.id, |(limit, _)| limit.id);
            let index = found.unwrap_or_else(|index| {
                read.insert(
                    index,
                    (limit, limit.draw(*seed).filter(|_| !fixed.contains(&limit.name))),
                );
                index
            });
            read[index].1
        })
    }
}

#[cfg(not(all(planted, debug_assertions)))]
mod current {
    use super::{Limit, SmallLimits};

    impl SmallLimits {
        /// Fails, because this build cannot vary limits.
        ///
        /// # Panics
        ///
        /// Always.
        pub fn apply(&mut self, _: &mut dyn FnMut()) {
            panic!("small limits need a build with debug assertions and `--cfg planted`");
        }
    }

    /// Returns `None`, because this build cannot vary limits.
    #[inline(always)]
    #[must_use]
    pub const fn small_value(_: &'static Limit) -> Option<u64> {
        None
    }
}

#[cfg(all(test, planted, debug_assertions))]
mod tests {
    use alloc::collections::BTreeSet;
    use alloc::string::ToString;

    use super::SmallLimits;

    const PAGE: u32 = 1_000;
    crate::limit!(PAGE: u32, 2..=5);

    fn page(limits: &mut SmallLimits) -> u32 {
        let mut page = 0;
        limits.apply(&mut || page = PAGE::get());
        page
    }

    #[test]
    fn seeds_draw_every_small_value_and_the_constant() {
        let drawn: BTreeSet<u32> =
            (0..200).map(|seed| page(&mut SmallLimits::new(seed, &[]))).collect();
        assert_eq!(drawn, [2, 3, 4, 5, PAGE].into());
        assert_eq!(page(&mut SmallLimits::new(3, &["PAGE"])), PAGE);
        assert_eq!(PAGE::get(), PAGE);
    }

    #[test]
    fn a_run_keeps_its_values_and_lists_those_that_it_read() {
        let mut limits = SmallLimits::new(3, &[]);
        assert_eq!(limits.to_string(), "none");
        let first = page(&mut limits);
        page(&mut SmallLimits::new(7, &[]));
        assert_eq!(page(&mut limits), first);
        assert_eq!(limits.to_string(), alloc::format!("tests::PAGE = {first}"));
    }
}
