//! What a scenario is, and how a system lists its own.

pub(crate) use quorate_sim::trial::Drawn;
pub use quorate_sim::trial::Named;

/// [`quorate_sim::scenarios`]. With `and crashes` each is in the table once more, see [`crashing`](crate::crashing); what it must
/// reach by itself it reaches alone, so what is asked of it then is that crashes do harm.
macro_rules! scenarios {
    ($system:literal, $of:ty; $($each:tt)*) => {
        quorate_sim::scenarios! { $system, $of; $($each)* }
    };
    ($system:literal, $of:ty, and crashes; $($name:ident $about:literal $marks:expr;)*) => {
        [$(
            Named {
                name: stringify!($name),
                system: $system,
                about: $about,
                marks: &$marks,
                trial: &($name as $crate::scenario::Drawn<$of>),
            },
            Named {
                name: concat!(stringify!($name), "+crashes"),
                system: $system,
                about: concat!($about, ", and nodes die"),
                marks: &[$crate::crashing::LOST, $crate::crashing::KEPT],
                trial: &$crate::crashing::Crashing($name as $crate::scenario::Drawn<$of>),
            },
        )*]
    };
}
pub(crate) use scenarios;
