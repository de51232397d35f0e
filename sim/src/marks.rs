//! Macros that define a [coverage mark](crate::View::mark) for every variant of a machine's
//! commands, events and errors.
//!
//! The most common reason for an undetected bug is an input that no scenario generates. The
//! generated matches are exhaustive, so a new variant without a mark does not compile. Once a
//! scenario [declares the marks](crate::trial::Named::marks), its test fails if no seed reaches one
//! of them.

/// Defines, for each type, a function that returns the mark for a value, and a constant that lists
/// the marks. Marks after a `;` are omitted from the list, for cases that other tests cover.
///
/// ```
/// enum Command { Lock { wait: bool }, Unlock, Crash }
///
/// quorate_sim::marks! {
///     /// Returns the mark for a client's command.
///     asked(Command) in ASKED {
///         Command::Lock { wait: true } => "waits for the lock",
///         Command::Lock { .. } => "tries the lock",
///         Command::Unlock => "unlocks",
///         ;
///         Command::Crash => "ends the process",
///     }
/// }
///
/// assert_eq!(asked(&Command::Unlock), "unlocks");
/// let all = quorate_sim::joined![ASKED, &["granted"]];
/// assert_eq!(all, ["waits for the lock", "tries the lock", "unlocks", "granted"]);
/// ```
#[macro_export]
macro_rules! marks {
    ($($(#[doc = $about:literal])* $mark:ident($of:ty) in $all:ident {
        $($kind:pat $(if $guard:expr)? => $name:literal,)*
        $(; $($other:pat => $why:literal,)*)?
    })*) => {$(
        $(#[doc = $about])*
        pub(crate) fn $mark(of: &$of) -> &'static str {
            match of {
                $($kind $(if $guard)? => $name,)*
                $($($other => $why,)*)?
            }
        }

        pub(crate) const $all: &[&str] = &[$($name),*];
    )*};
}

/// Concatenates constant lists of [marks](marks!) at compile time.
#[macro_export]
macro_rules! joined {
    ($($list:expr),* $(,)?) => {{
        const LISTS: &[&[&str]] = &[$($list),*];
        const ALL: &[&str] = &$crate::marks::join::<{ 0 $(+ $list.len())* }>(LISTS);
        ALL
    }};
}

/// Implementation detail of [`joined!`].
#[must_use]
pub const fn join<const COUNT: usize>(lists: &[&[&'static str]]) -> [&'static str; COUNT] {
    let (mut all, mut list, mut at) = ([""; COUNT], 0, 0);
    while list < lists.len() {
        let mut of_list = 0;
        while of_list < lists[list].len() {
            all[at] = lists[list][of_list];
            (at, of_list) = (at + 1, of_list + 1);
        }
        list += 1;
    }
    all
}
