//! Releases of new versions, some of them broken, and what their trials promise.

use quorate_core::apps::definition::strategy::{MIN_OBSERVE_MS, Policy, Strategy};
use quorate_core::apps::placement::rate_limit::BETTER_PAUSE_MS;
use quorate_core::apps::record::Key;
use quorate_core::apps::record::update::Phase;
use quorate_core::apps::update::{self, Trial};
use quorate_core::apps::values::{Name, Span};
use quorate_core::cluster::Request;
use quorate_core::registry::{Query, Reply};
use quorate_core::supervisor::registry::write_update;
use quorate_sim::{HostCx, View};
use serde::{Deserialize, Serialize};

use super::Deployment;
use crate::node::host::NodeCommand;
use crate::node::sites::{CRASH_AFTER, POOL_SIZE, is_broken};

/// Time allowed for a new version to become stable, in milliseconds.
const WITHIN_MS: u64 = 60_000;

/// A new version of the pool or the singleton.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Release {
    pub(crate) is_pool: bool,
    pub(crate) strategy: Strategy,
    pub(crate) crash_after_ms: Option<u64>,
}

impl Deployment {
    pub(super) fn applications(&self) -> impl Iterator<Item = &Name> {
        self.sites.pool.iter().chain([&self.sites.singleton])
    }

    /// Begins the trial of a definition with `update`. The write fails if the node's registry is stale.
    pub(super) fn release(&mut self, release: Release, cx: &mut HostCx<'_, Self>) -> Option<()> {
        let name = if release.is_pool { self.sites.pool.as_ref()? } else { &self.sites.singleton };
        let (site, view) = (&self.zones[0], cx.view());
        let app = site.records.app(name)?;
        let mut definition = app.definition.clone();
        definition.env = [("VERSION".to_owned(), site.revision.to_string())].into();
        definition
            .env
            .extend(release.crash_after_ms.map(|ms| (CRASH_AFTER.into(), ms.to_string())));
        let (observe, within) = (Span(MIN_OBSERVE_MS), Span(WITHIN_MS));
        definition.update =
            Some(Policy { strategy: release.strategy, canaries: None, observe, within });
        let records = update::apply((app, site.records.update(name)), &definition, site.revision);
        let (app, update) = records.expect("only the environment changes");
        let get = Query::Get { key: Key::App(name.clone()).text().into() };
        let Ok(Reply::Value { item, .. }) =
            view.machine(cx.node())?.cluster().registry().query(&get)
        else {
            return None;
        };
        if release.is_pool {
            let serving = view.machines().filter_map(|(_, node)| node.serving(name));
            self.last_release = Some((release, serving.map(|(pid, _)| pid).collect()));
        }
        self.applied_at = cx.now();
        let write = write_update(&app, update.as_ref(), item?.mod_revision);
        cx.command(NodeCommand::Ask(Request::Change(write))).then_some(())
    }

    /// Checks the verdict of a trial.
    pub(super) fn on_update_changed(
        &self,
        name: &Name,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        // Deploys have their own checks.
        let update = self.zones[0].records.update(name).filter(|_| self.deploys.is_empty());
        let Some(update) = update else { return Ok(()) };
        match update.phase {
            Phase::Trial => {}
            _ if is_broken(&update.current) => {
                return Err("a trial must not end with a broken version".to_owned());
            }
            Phase::Aborted if self.assumptions.is_calm && !is_broken(&update.previous) => {
                return Err(format!("a working version must pass its trial: {}", update.failure));
            }
            Phase::Aborted => view.mark("update rolled back"),
            _ => view.mark("update passed"),
        }
        Ok(())
    }

    /// Checks that without faults, a release costs the pool no more than its strategy allows.
    pub(super) fn check_capacity(&self, view: &View<'_, Self>) -> Result<(), String> {
        let (Some(pool), Some((release, before)), true) =
            (&self.sites.pool, &self.last_release, self.assumptions.is_calm)
        else {
            return Ok(());
        };
        let serving = view.machines().filter_map(|(_, node)| node.serving(pool));
        let working: Vec<u64> = serving.filter(|it| !is_broken(it.1)).map(|(pid, _)| pid).collect();
        let is_untouched = working.iter().any(|pid| before.contains(pid));
        let size = POOL_SIZE as usize;
        // After the trial, placement may move an instance for reasons of its own.
        let may_rebalance = view.now().0 >= BETTER_PAUSE_MS * 1_000
            && Trial::of(&self.zones[0].records, pool).is_none();
        match release.strategy {
            Strategy::BlueGreen if working.len() < size => {
                Err("a blue-green update must keep the pool at its full size".to_owned())
            }
            _ if may_rebalance => Ok(()),
            Strategy::BlueGreen
                if release.crash_after_ms.is_some() && working.len() > before.len().max(size) =>
            {
                Err("a failed trial must not start more instances of the old version".to_owned())
            }
            Strategy::Canary | Strategy::BlueGreen
                if release.crash_after_ms.is_some() && !is_untouched =>
            {
                Err("a failed trial must not replace the old instances".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Checks that every trial has ended, and that its outcome is what runs.
    pub(super) fn check_versions(&self, view: &View<'_, Self>) -> Result<(), String> {
        let records = &self.zones[0].records;
        for (name, update) in self.applications().filter_map(|it| Some((it, records.update(it)?))) {
            let mut serving = view.machines().filter_map(|(_, node)| node.serving(name));
            if Trial::of(records, name).is_some() || serving.any(|(_, it)| *it != update.current) {
                return Err("every trial must end, and all instances run its outcome".to_owned());
            }
        }
        Ok(())
    }
}
