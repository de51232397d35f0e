//! What a planned stop promises while nothing else fails.

use quorate_core::apps::record::View as Records;
use quorate_core::apps::values::Name;
use quorate_core::machine::sorted::SortedSet;
use quorate_sim::{View, ensure, require};

use super::Deployment;

#[derive(Clone, Debug, Default)]
pub(super) struct Stops {
    /// The rows that programs have left in their final saves and their files.
    saved: SortedSet<u32>,
    /// Whether a program was killed, and the kill is not yet recorded in the registry.
    has_unreported_kill: bool,
}

impl Stops {
    pub(super) fn on_saving(&mut self, rows: Vec<u32>) {
        self.saved.extend(rows);
    }

    pub(super) fn on_registry_changed(&mut self, records: &Records, app: &Name) {
        self.has_unreported_kill &= !records.stops(app).any(|(_, it)| it.is_over && it.was_killed);
    }
}

impl Deployment {
    fn promises_stops(&self) -> bool {
        self.sites.saves.is_some() && self.assumptions.is_calm
    }

    pub(super) fn on_exited(&mut self, why: &str) -> Result<(), String> {
        self.stops.has_unreported_kill |= why == "program killed on stop";
        let keeps_lease = self.promises_stops() && self.sites.saves.is_some_and(|it| !it.may_lapse);
        let is_abandoned = keeps_lease && why == "stop cut short";
        let promise = "a planned stop hands over only when everything is on the replicas";
        ensure(!is_abandoned, promise, "it waits for the last capture", "it has abandoned that")
    }

    /// Checks the `rows` that a program finds at its start.
    pub(super) fn check_saved(
        &self,
        rows: &SortedSet<u32>,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        if !self.promises_stops() || self.stops.saved.is_empty() {
            return Ok(());
        }
        view.mark("saved rows checked");
        let lost: Vec<u32> = self.stops.saved.difference(rows).copied().collect();
        require(
            "a planned stop loses nothing that the program saves or has written",
            &vec![],
            &lost,
        )
    }

    pub(super) fn check_kills_reported(&self) -> Result<(), String> {
        let is_reported = !(self.promises_stops() && self.stops.has_unreported_kill);
        ensure(is_reported, "a program that had to be killed is reported", "a record", "none")
    }
}
