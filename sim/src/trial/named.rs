//! Named scenarios and small configurations, from which a program's tables are built.

use core::fmt;
use core::ops::ControlFlow;

use super::Trial;
use crate::explore::small::{Bounds, Explored, Progress};

/// A scenario as a function pointer, from a seed to a system and a plan.
pub type Drawn<S> = fn(u64) -> (S, crate::Plan<<S as crate::System>::Op>);

/// Builds the table of a system's scenarios: `scenarios! { "system name", Type; function
/// "description" ["a mark"]; … }`. The marks may also be a constant list. Scenarios are stored as
/// function pointers, so that the simulator is compiled once per system and not once per scenario.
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
    /// The unique name that `--scenario` accepts.
    pub name: &'static str,
    /// The name of the system under test, for tables that contain several systems.
    pub system: &'static str,
    /// A one-line description of what the scenario tests.
    pub about: &'static str,
    /// Coverage marks that some seed must reach.
    pub marks: &'static [&'static str],
    /// The scenario itself.
    pub trial: &'static dyn Trial,
}

impl Named {
    /// Creates a named scenario with no required marks.
    #[must_use]
    pub const fn new(name: &'static str, about: &'static str, trial: &'static dyn Trial) -> Named {
        Named { name, system: "", about, marks: &[], trial }
    }

    /// Sets the coverage marks that some seed must reach.
    #[must_use]
    pub const fn reaching(self, marks: &'static [&'static str]) -> Named {
        Named { marks, ..self }
    }

    /// Returns the variant `NAME+limits`, whose seeds also draw [small
    /// limits](quorate_machine::limits), or `None` if this build cannot vary limits. It is never
    /// freed, so call this once for a program's table.
    #[must_use]
    pub fn with_small_limits(&self) -> Option<Named> {
        let trial = Box::leak(self.trial.with_small_limits()?);
        let name = format!("{}+limits", self.name).leak();
        let about = format!("{}, with small limits", self.about).leak();
        Some(Named { name, system: self.system, about, marks: &[], trial })
    }
}

impl fmt::Debug for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Named { name, system, .. } = self;
        f.debug_struct("Named").field("name", name).field("system", system).finish_non_exhaustive()
    }
}

/// A function that runs an exhaustive search and reports its progress.
type Search = fn(Bounds, &mut dyn FnMut(&Progress) -> ControlFlow<()>) -> Explored;

/// A named small configuration for exhaustive search; see [`small`](crate::explore::small).
#[derive(Clone, Copy)]
pub struct Configuration {
    /// The name that `--scenario` accepts. It must differ from all scenario names.
    pub name: &'static str,
    /// A one-line description of what the configuration checks.
    pub about: &'static str,
    /// Default bounds, with which the search completes in seconds.
    pub bounds: Bounds,
    /// The function that [`explore`](Configuration::explore) calls.
    pub search: Search,
}

impl Configuration {
    /// Explores every state within `bounds`. The callback receives progress reports and can stop
    /// the search.
    pub fn explore(
        &self,
        bounds: Bounds,
        on_progress: &mut dyn FnMut(&Progress) -> ControlFlow<()>,
    ) -> Explored {
        (self.search)(bounds, on_progress)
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
