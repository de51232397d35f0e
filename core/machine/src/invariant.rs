//! Assertions that optimised builds leave out.
//!
//! The workspace's development profile has debug assertions only in a few packages, including this
//! one, because they make the standard library's generic code a fifth larger.

/// Whether [`invariant!`](crate::invariant!) checks its condition.
pub const IS_CHECKED: bool = cfg!(debug_assertions);

/// Like `debug_assert!`, but enabled if this package has debug assertions.
#[doc(hidden)]
#[macro_export]
macro_rules! invariant {
    ($($assertion:tt)*) => {
        if $crate::invariant::IS_CHECKED {
            assert!($($assertion)*);
        }
    };
}
