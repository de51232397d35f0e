//! A [mark](crate::View::mark) for every variant of what a machine is asked, tells and refuses.
//!
//! Input that no scenario gives is the commonest reason for a bug that none finds. The lists here are matched exhaustively,
//! so a new variant without a mark does not compile; and once a scenario [says that it reaches](crate::trial::Named::marks)
//! them, a mark that no seed reaches fails its test.

/// For each type a function that names the kind of a value, and the list of all names. What stands after a `;` is left out
/// of the list, for other tests reach it.
///
/// ```
/// enum Command { Lock { wait: bool }, Unlock, Crash }
///
/// quorate_sim::marks! {
///     /// What a client asks for.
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

/// Constant lists of [marks](marks!) as one.
#[macro_export]
macro_rules! joined {
    ($($list:expr),* $(,)?) => {{
        const LISTS: &[&[&str]] = &[$($list),*];
        const ALL: &[&str] = &$crate::marks::join::<{ 0 $(+ $list.len())* }>(LISTS);
        ALL
    }};
}

/// For [`joined!`].
#[doc(hidden)]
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
