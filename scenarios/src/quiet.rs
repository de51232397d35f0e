//! What nodes do while there is nothing to do: next to nothing.
//!
//! A machine that asks, sends or writes more than it has to comes to the same end, so a run that only looks at the end
//! does not see it; people see it in their bills and on their disks. Once all is well nothing happens for
//! a minute. Then no record may be written, and nodes may do no more than their protocols say that they do at rest.

use quorate_sim::{SimTime, System, View, secs};

/// What was begun in time has its end by then.
const SETTLED_US: u64 = secs(40);
/// How long it is looked on.
const QUIET_US: u64 = secs(60);

/// How it was when all was well first, and how when it was looked on.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quiet {
    well: Option<SimTime>,
    before: Option<(SimTime, u64, Vec<u64>)>,
}

impl Quiet {
    /// Asked again and again once all is well. So many messages, timers and whatever else reaches a node there may be in a
    /// second, at all nodes together.
    ///
    /// # Errors
    ///
    /// It was not looked on for long enough yet, or there was more than there may be.
    pub(crate) fn look<S: System>(
        &mut self,
        view: &View<'_, S>,
        a_second: u64,
    ) -> Result<(), String> {
        let now = view.now();
        if now.0 - self.well.get_or_insert(now).0 < SETTLED_US {
            return Err("all is well only now".to_owned());
        }
        let written: Vec<u64> = (0..view.nodes()).map(|node| view.durable(node)).collect();
        let first = || (now, view.steps(), written.clone());
        let (since, steps, before) = self.before.get_or_insert_with(first);
        if written != *before {
            return Err(format!(
                "nothing happens, and logs of {before:?} records have {written:?}"
            ));
        }
        let passed_us = now.0 - since.0;
        let (took, may) = (view.steps() - *steps, a_second * passed_us.div_ceil(secs(1)));
        if took > may {
            return Err(format!("nothing happens, and took {took} steps, where {may} are enough"));
        }
        match passed_us < QUIET_US {
            true => Err("it is looked on".to_owned()),
            false => Ok(()),
        }
    }
}
