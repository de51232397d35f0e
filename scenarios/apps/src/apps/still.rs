//! Once all is well, the registry stays as it is.

use quorate_sim::{SimTime, secs};

/// What was begun in time has its end by then.
const SETTLED_US: u64 = secs(40);

/// Whether something that nobody has a reason to change stays as it is.
#[derive(Clone, Debug, Default)]
pub(crate) struct Still(Option<(SimTime, u64)>);

impl Still {
    /// Asked again and again once all is well: `revision` is that of the last change.
    ///
    /// # Errors
    ///
    /// It has changed only now.
    pub(crate) fn look(&mut self, now: SimTime, revision: u64) -> Result<(), String> {
        let (since, _) = match self.0 {
            Some(known) if known.1 == revision => known,
            _ => *self.0.insert((now, revision)),
        };
        match now.0 - since.0 < SETTLED_US {
            true => Err(format!("all is well, and revision {revision} is new")),
            false => Ok(()),
        }
    }
}
