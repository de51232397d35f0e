//! Scenarios by name: what a table of them consists of.

use core::fmt;
use core::ops::ControlFlow;

use super::Trial;
use crate::explore::small::{Bounds, Explored, Progress};

/// What a scenario is: a function from a seed to the system and a plan.
pub type Drawn<S> = fn(u64) -> (S, crate::Plan<<S as crate::System>::Op>);

/// The table of a system's scenarios: `scenarios! { "name of the system", Type; function "what it tries" ["a mark"]; … }`. A
/// constant list may stand for the marks. They are tried as pointers, so that the simulator is compiled once for each system, not once for each scenario.
#[macro_export]
macro_rules! scenarios {
    ($system:literal, $of:ty; $($name:ident $about:literal $marks:expr;)*) => {
        [$($crate::trial::Named {
            name: stringify!($name),
            system: $system,
            about: $about,
            marks: &$marks,
            trial: &($name as $crate::trial::Drawn<$of>),
        }),*]
    };
}

/// A scenario and its name.
#[derive(Clone, Copy)]
pub struct Named {
    /// As given to `--scenario`; no two are called alike.
    pub name: &'static str,
    /// What is under test, where scenarios of several systems are in one table.
    pub system: &'static str,
    /// What it tries, in one line.
    pub about: &'static str,
    /// Marks that some seed must reach.
    pub marks: &'static [&'static str],
    /// What can be done with it.
    pub trial: &'static dyn Trial,
}

impl Named {
    /// A scenario of which no mark is expected.
    #[must_use]
    pub const fn new(name: &'static str, about: &'static str, trial: &'static dyn Trial) -> Named {
        Named { name, system: "", about, marks: &[], trial }
    }

    /// The same, and these marks must be reached by some seed.
    #[must_use]
    pub const fn reaching(self, marks: &'static [&'static str]) -> Named {
        Named { marks, ..self }
    }
}

impl fmt::Debug for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Named { name, system, .. } = self;
        f.debug_struct("Named").field("name", name).field("system", system).finish_non_exhaustive()
    }
}

/// Looks at every state, and tells how far it has come.
type Search = fn(Bounds, &mut dyn FnMut(&Progress) -> ControlFlow<()>) -> Explored;

/// A small configuration, every state of which can be looked at, and its name: see
/// [`small`](crate::explore::small).
#[derive(Clone, Copy)]
pub struct Configuration {
    /// As given to `--scenario`; no scenario is called so.
    pub name: &'static str,
    /// What is looked at, in one line.
    pub about: &'static str,
    /// Bounds within which a search comes to its end in seconds.
    pub bounds: Bounds,
    /// What [`explore`](Configuration::explore) calls.
    pub search: Search,
}

impl Configuration {
    /// Looks at every state within `bounds`; who is told of its progress may end it.
    pub fn explore(
        &self,
        bounds: Bounds,
        told: &mut dyn FnMut(&Progress) -> ControlFlow<()>,
    ) -> Explored {
        (self.search)(bounds, told)
    }
}

impl fmt::Debug for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Configuration { name, bounds, .. } = self;
        f.debug_struct("Configuration")
            .field("name", name)
            .field("bounds", bounds)
            .finish_non_exhaustive()
    }
}
