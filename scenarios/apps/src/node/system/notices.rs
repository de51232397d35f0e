//! What the nodes log for their operators.

use quorate_core::apps::record::update::Phase;
use quorate_core::supervisor::Notice;
use quorate_sim::{View, ensure};

use super::Deployment;
use crate::node::ledger::Origin;

impl Deployment {
    pub(super) fn on_notice(
        &mut self,
        node: usize,
        notice: &Notice,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        match notice {
            Notice::FailedOver(epoch) | Notice::SwitchedOver(epoch) => {
                let is_first = self.announced.insert((self.sites.zone_of(node), *epoch));
                ensure(is_first, "a zone logs each takeover once", "one line", "a second one")?;
            }
            Notice::Elected(zone) => drop(self.elected.insert(*zone)),
            Notice::UpdatePassed | Notice::RolledBack(_) => self.has_verdict = true,
            Notice::ZoneLeaseEnding => view.mark("zone lease ended"),
            Notice::Failed(why) if why.contains("make no progress") => {
                view.mark("stalled primary yielded");
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that without random faults, the outcome of each election and trial has been logged.
    pub(super) fn check_logged(&self) -> Result<(), String> {
        if !self.assumptions.is_calm {
            return Ok(());
        }
        for (claim, epoch) in &self.ledger.epochs {
            let is_logged = epoch.origin != Origin::Election || self.elected.contains(&claim.zone);
            ensure(is_logged, "a witness logs each election", "a line", "none")?;
        }
        let mut updates = self.applications().filter_map(|it| self.zones[0].records.update(it));
        let is_logged = self.has_verdict
            || !self.deploys.is_empty()
            || updates.all(|it| it.phase == Phase::Trial);
        ensure(is_logged, "the verdict of a trial is logged", "a line", "none")
    }
}
