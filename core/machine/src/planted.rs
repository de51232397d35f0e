//! Planted bugs: deliberate one-line protocol errors, modelled on bugs in real systems.
//!
//! A package lists its bugs with [`bugs!`](crate::bugs), and writes each faulty line as a statement,
//! `bug!(name => wrong);`. The simulator enables one bug for a run and must detect it. A name that is not
//! listed does not compile, so the list stays complete.
//!
//! Bugs can be enabled only in a build with both `--cfg planted` and debug assertions in this package. The
//! repository's `.cargo/config.toml` sets that up for development builds, so that the tests, the
//! search for planted bugs and the binary share compiled artifacts. In every other build [`is`] is
//! the constant `false`, and the faulty lines are optimized out.

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bug {
    id: u64,
    /// The bug's name.
    pub name: &'static str,
    /// The protocol that contains the bug.
    pub protocol: &'static str,
    /// A description of the faulty behaviour.
    pub wrong: &'static str,
}

impl Bug {
    /// Creates a bug. Used by [`bugs!`](crate::bugs).
    #[must_use]
    pub const fn new(name: &'static str, protocol: &'static str, wrong: &'static str) -> Bug {
        // The ID is the FNV-1a hash of the name, so that a check compares one integer. It is never
        // zero, which means no bug.
        let (mut id, mut rest) = (0xcbf2_9ce4_8422_2325_u64, name.as_bytes());
        while let [first, others @ ..] = rest {
            id = (id ^ *first as u64).wrapping_mul(0x0000_0100_0000_01b3);
            rest = others;
        }
        Bug { id: id | 1, name, protocol, wrong }
    }
}

/// Declares a package's planted bugs. Use it in the package's `planted` module.
#[macro_export]
macro_rules! bugs {
    ($($name:ident in $protocol:ident: $wrong:literal)*) => {
        $(
            #[doc = $wrong]
            #[allow(non_upper_case_globals, reason = "bugs are named in snake case, like tests")]
            pub const $name: $crate::planted::Bug =
                $crate::planted::Bug::new(stringify!($name), stringify!($protocol), $wrong);
        )*

        /// All planted bugs of this package.
        pub const ALL: &[$crate::planted::Bug] = &[$($name),*];
    };
}

/// `bug!(name => wrong);` executes `wrong` if the named bug is enabled in this run, and
/// `bug!(name => let x = wrong);` then shadows the variable `x`. `bug!(name)` alone evaluates to
/// whether it is enabled.
#[macro_export]
#[allow(clippy::crate_in_macro_def, reason = "a bug is looked up in the calling package's list")]
macro_rules! bug {
    ($name:ident) => {
        $crate::planted::is(&crate::planted::$name)
    };
    ($name:ident => let $local:ident = $wrong:expr) => {
        let $local = if $crate::bug!($name) { $wrong } else { $local };
    };
    ($name:ident => $wrong:expr) => {
        if $crate::bug!($name) {
            $wrong
        }
    };
}

pub use hunted::{is, plant, plant_everywhere};

#[cfg(all(planted, debug_assertions))]
#[allow(clippy::disallowed_types, reason = "the enabled bug is not part of any machine's state")]
mod hunted {
    extern crate std;

    use core::cell::Cell;
    use core::sync::atomic::{AtomicU64, Ordering};

    use super::Bug;

    const NONE: u64 = 0;

    std::thread_local! {
        static PLANTED: Cell<u64> = const { Cell::new(NONE) };
    }

    static EVERYWHERE: AtomicU64 = AtomicU64::new(NONE);

    /// Enables a bug for the current thread, or clears it with `None`.
    pub fn plant(bug: Option<&Bug>) {
        PLANTED.set(bug.map_or(NONE, |bug| bug.id));
    }

    /// Permanently enables a bug for the whole process, except in threads that enable one with
    /// [`plant`].
    pub fn plant_everywhere(bug: &Bug) {
        EVERYWHERE.store(bug.id, Ordering::Relaxed);
    }

    /// Returns whether this bug is enabled.
    #[inline]
    #[must_use]
    pub fn is(bug: &Bug) -> bool {
        match PLANTED.get() {
            NONE => EVERYWHERE.load(Ordering::Relaxed) == bug.id,
            planted => planted == bug.id,
        }
    }
}

#[cfg(not(all(planted, debug_assertions)))]
mod hunted {
    use super::Bug;

    /// Does nothing for `None`. This build does not support planted bugs.
    ///
    /// # Panics
    ///
    /// If `bug` is `Some`.
    pub fn plant(bug: Option<&Bug>) {
        if let Some(bug) = bug {
            plant_everywhere(bug);
        }
    }

    /// Fails, because this build does not support planted bugs.
    ///
    /// # Panics
    ///
    /// Always.
    pub fn plant_everywhere(bug: &Bug) {
        panic!(
            "cannot plant `{}`: this needs a build with debug assertions and `--cfg planted`, \
             which `.cargo/config.toml` sets unless RUSTFLAGS is set",
            bug.name
        );
    }

    /// Returns `false`, because this build does not support planted bugs.
    #[inline(always)]
    #[must_use]
    pub const fn is(_: &Bug) -> bool {
        false
    }
}
