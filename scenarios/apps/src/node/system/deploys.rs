//! Deploys of working and of broken versions, and what `quorate deploy` promises.

use std::collections::BTreeMap;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::ingress::HOLD_MS;
use quorate_core::apps::deploy::request::{Request as DeployRequest, latest_number};
use quorate_core::apps::deploy::{self, Deploy, Kind, MAX_DEPLOYS, Origin, Phase};
use quorate_core::apps::record::Key;
use quorate_core::apps::update;
use quorate_core::apps::values::Name;
use quorate_core::cluster::Request;
use quorate_core::registry::{Query, Reply};
use quorate_core::supervisor::registry::write_change;
use quorate_sim::{HostCx, SimTime, View, ensure, ms};
use serde::{Deserialize, Serialize};

use super::Deployment;
use crate::node::host::NodeCommand;
use crate::node::sites::{CRASH_AFTER, HANGS, SITE, UNFETCHABLE, is_broken, name};

const VERSION: &str = "VERSION";

/// The application that is deployed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Target {
    /// A singleton without data, which its first deploy creates.
    Site,
    /// The singleton with databases.
    Shop,
    Pool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Flaw {
    None,
    CrashesAfterMs(u64),
    Hangs,
    Unfetchable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum DeployOp {
    /// A command begins, and uploads for a long time.
    Prepare(Target),
    /// That command sends its working version.
    Finish(Target),
    Deploy(Target, Flaw),
    /// `app apply` of 0.3.0, which has no trial, puts a version in place that crashes at once.
    ApplyBroken(Target),
}

/// What the operator knows about one application.
#[derive(Clone, Debug, Default)]
pub(super) struct Versions {
    /// The number of commands that have begun. Each has a version of that number.
    begun: u64,
    /// The version of the slow command, and the latest deploy when it began.
    prepared: Option<(u64, u64)>,
    /// The highest version that has a record, and that record's number.
    recorded: (u64, u64),
    /// The last version whose deploy has succeeded.
    working: Option<Definition>,
    /// When a working version last served.
    served: Option<SimTime>,
    /// Whether the operator has put a broken version in place since the last deploy ended.
    is_sabotaged: bool,
}

pub(super) type Deploys = BTreeMap<Target, Versions>;

fn version(definition: &Definition) -> Option<u64> {
    definition.env.get(VERSION)?.parse().ok()
}

impl Deployment {
    fn name_of(&self, target: Target) -> Name {
        match target {
            Target::Site => name(SITE),
            Target::Shop => self.sites.singleton.clone(),
            Target::Pool => self.sites.pool.clone().expect("the deployment has a pool"),
        }
    }

    fn version_of(&self, target: Target, version: u64, flaw: Flaw) -> Definition {
        let mut definition = match target {
            Target::Site => self.sites.definition(&name(SITE)),
            Target::Shop => self.sites.singleton_definition(0),
            Target::Pool => self.sites.pool_definition().expect("the deployment has a pool"),
        };
        let http = format!(r#"{{"port":{},"host":"{}"}}"#, 8_000 + target as u16, definition.name);
        definition.http = Some(serde_json::from_str(&http).expect("the setting is valid"));
        definition.overlap = Some(true);
        definition.env.insert(VERSION.into(), version.to_string());
        definition.env.extend(match flaw {
            Flaw::None => None,
            Flaw::CrashesAfterMs(ms) => Some((CRASH_AFTER.into(), ms.to_string())),
            Flaw::Hangs => Some((HANGS.into(), String::new())),
            Flaw::Unfetchable => Some((UNFETCHABLE.into(), String::new())),
        });
        // Reading it completes it, as reading a file does.
        serde_json::from_value(serde_json::json!(definition)).expect("it can be read")
    }

    /// Runs a command. Its write fails if the node's registry is stale.
    pub(super) fn deploy(&mut self, op: DeployOp, cx: &mut HostCx<'_, Self>) -> Option<()> {
        let (DeployOp::Prepare(target)
        | DeployOp::Finish(target)
        | DeployOp::Deploy(target, _)
        | DeployOp::ApplyBroken(target)) = op;
        let name = self.name_of(target);
        let latest = latest_number(&self.zones[0].records, &name);
        let versions = self.deploys.entry(target).or_default();
        versions.begun += 1;
        let (version, expected, flaw) = match op {
            DeployOp::Prepare(_) => {
                return versions.prepared.replace((versions.begun, latest)).map(drop);
            }
            DeployOp::Finish(_) => versions.prepared.take().map(|it| (it.0, it.1, Flaw::None))?,
            DeployOp::Deploy(_, flaw) => (versions.begun, latest, flaw),
            DeployOp::ApplyBroken(_) => (versions.begun, latest, Flaw::CrashesAfterMs(0)),
        };
        versions.is_sabotaged |= matches!(op, DeployOp::ApplyBroken(_));
        let definition = self.version_of(target, version, flaw);
        let site = &self.zones[0];
        let request = DeployRequest::new(Origin::default(), cx.view().wall(cx.node()).0);
        let change = match op {
            DeployOp::ApplyBroken(_) => {
                let current = (site.records.app(&name)?, site.records.update(&name));
                let (app, update) = update::apply(current, &definition, site.revision).ok()?;
                request.record(&site.records, Kind::Apply, app, update)
            }
            _ => match request.enqueue(&site.records, &definition, expected, site.revision) {
                Ok(change) => change,
                Err(_) => {
                    cx.mark("deploy refused");
                    return Some(());
                }
            },
        };
        let get = Query::Get { key: Key::App(name).text().into() };
        let Ok(Reply::Value { item, .. }) =
            cx.view().machine(cx.node())?.cluster().registry().query(&get)
        else {
            return None;
        };
        self.applied_at = cx.now();
        let write = write_change(&change, item.map_or(0, |it| it.mod_revision), site.revision);
        cx.command(NodeCommand::Ask(Request::Change(write))).then_some(())
    }

    /// Checks the deploy that has been written under `key`, if that is one.
    pub(super) fn on_deploy_changed(
        &mut self,
        key: &[u8],
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let records = &self.zones[0].records;
        let find = |target: &Target| {
            let name = self.name_of(*target);
            let mut all = records.deploys(&name);
            Some((*target, all.find(|it| deploy::key(&name, it.number).as_bytes() == key)?.clone()))
        };
        let Some((target, deploy)) = self.deploys.keys().find_map(find) else { return Ok(()) };
        self.applied_at = view.now();
        self.check_history(target, &deploy)?;
        match deploy.phase {
            Phase::Starting if deploy.definition.env.contains_key(UNFETCHABLE) => {
                return Err("a version that the nodes cannot fetch must not replace another".into());
            }
            Phase::Starting if self.zones[0].records.spare(&deploy.definition.name).is_some() => {
                view.mark("tried on a spare");
            }
            // A change without a trial is not observed for long enough to know.
            Phase::Ready if is_broken(&deploy.definition) && deploy.kind == Kind::Deploy => {
                return Err("a deploy of a broken version must not succeed".to_owned());
            }
            Phase::Ready if !is_broken(&deploy.definition) => {
                view.mark("deploy succeeded");
                let versions = self.deploys.get_mut(&target).expect("it has been deployed");
                versions.working = Some(deploy.definition);
                versions.is_sabotaged = false;
            }
            Phase::Failed if deploy.kind == Kind::Deploy => {
                self.check_failure(target, &deploy, view)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn check_history(&mut self, target: Target, deploy: &Deploy) -> Result<(), String> {
        let versions = self.deploys.get_mut(&target).expect("it has been deployed");
        let history: Vec<&Deploy> =
            self.zones[0].records.deploys(&deploy.definition.name).collect();
        let (highest, number) = versions.recorded;
        if let Some(version) = version(&deploy.definition).filter(|_| deploy.number > number) {
            let promise =
                "a command that began earlier does not replace the version of a later one";
            ensure(version > highest, promise, format!("a version after {highest}"), version)?;
            versions.recorded = (version, deploy.number);
        }
        // The records that one change deletes come before those that it adds.
        ensure(
            history.len() <= MAX_DEPLOYS::get(),
            "the history is bounded",
            MAX_DEPLOYS::get(),
            history.len(),
        )?;
        let has = |working: &Definition| {
            history.iter().any(|it| it.was_ready && it.definition == *working)
        };
        let promise = "the history keeps the last working version";
        ensure(versions.working.iter().all(has), promise, "its record", "none")
    }

    fn check_failure(
        &mut self,
        target: Target,
        deploy: &Deploy,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let name = &deploy.definition.name;
        if self.assumptions.is_calm && !is_broken(&deploy.definition) {
            return Err(format!("a working version must be deployed: {:?}", deploy.failure));
        }
        if deploy.started_ms.is_none() {
            view.mark("deploy failed to fetch");
            return Ok(());
        }
        let app = self.zones[0].records.app(name).expect("its deploy has just ended");
        let versions = self.deploys.get_mut(&target).expect("it has been deployed");
        let Some(working) = &versions.working else {
            view.mark("first deploy failed");
            let is_safe = app.stopped || !is_broken(&app.definition);
            return ensure(is_safe, "a broken first version is stopped", "a stop", "none");
        };
        view.mark("deploy rolled back");
        let promise = "a failed deploy returns to the last working version";
        let [expected, actual] = [working, &app.definition].map(|it| format!("{:?}", it.env));
        ensure(app.definition == *working && !app.stopped, promise, expected, actual)?;
        versions.is_sabotaged = false;
        let mut serving = view.machines().filter_map(|(_, node)| node.serving(name));
        let is_back = serving.any(|(_, it)| it == working) || !self.assumptions.is_calm;
        ensure(
            is_back,
            "a deploy fails only once the working version serves again",
            "it does",
            "it does not",
        )
    }

    /// Checks that without faults, a deploy keeps a site without data serving, and one with data within the
    /// time for which the ingress holds requests.
    pub(super) fn check_service(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        for target in [Target::Site, Target::Shop, Target::Pool] {
            let is_checked = |it: &Versions| it.working.is_some() && self.assumptions.is_calm;
            if !self.deploys.get(&target).is_some_and(is_checked) {
                continue;
            }
            let name = self.name_of(target);
            let mut serving = view.machines().filter_map(|(_, node)| node.serving(&name));
            let is_served = serving.any(|(_, it)| !is_broken(it));
            let versions = self.deploys.get_mut(&target).expect("it has been deployed");
            if is_served || versions.is_sabotaged {
                versions.served = Some(view.now());
            }
            let allowed_ms = if target == Target::Shop { HOLD_MS } else { 0 };
            if !is_served
                && versions.served.is_some_and(|at| at.after_us(ms(allowed_ms)) < view.now())
            {
                return Err(format!(
                    "a deploy must not interrupt `{name}` for over {allowed_ms} ms"
                ));
            }
        }
        Ok(())
    }

    /// Checks that every deploy has ended, and that what runs is its outcome.
    pub(super) fn check_deploys(&self, view: &View<'_, Self>) -> Result<(), String> {
        let records = &self.zones[0].records;
        for name in self.deploys.keys().map(|target| self.name_of(*target)) {
            if let Some(deploy) = records.active_deploy(&name) {
                return Err(format!(
                    "every deploy must end, but one of `{name}` is {:?}",
                    deploy.phase
                ));
            }
            let Some(app) = records.app(&name) else { continue };
            let serving = view.machines().filter_map(|(_, node)| node.serving(&name));
            let running: Vec<&Definition> = serving.map(|(_, it)| it).collect();
            let wanted = if app.stopped { 0 } else { app.definition.instances() };
            if running.len() != wanted
                || running.iter().any(|it| is_broken(it) || **it != app.definition)
            {
                return Err(format!(
                    "`{name}` must run the outcome of its last deploy, and no spare"
                ));
            }
        }
        Ok(())
    }
}
