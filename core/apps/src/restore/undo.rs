//! Decides whether the changes of a release command that has not succeeded are undone. See [`Attempt`].

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::NodeId;

use crate::definition::Definition;
use crate::definition::release::undo::{Attempt, Companion, FEATURE, Obstacle, Stage};
use crate::record::{App, View};
use crate::values::Name;

/// Returns why an attempt of `definition` could not be undone, if that is known before it begins.
#[must_use]
pub fn obstacle(
    view: &View,
    definition: &Definition,
    companions: &[Companion],
) -> Option<Obstacle> {
    // Its containers run until the command's own start replaces them.
    let previous = view.update(&definition.name).map(|it| &it.previous);
    let is_exposed = |it: &&Companion| {
        let mut versions = previous.into_iter().chain([definition]);
        !it.is_needed || !it.is_private || versions.any(|version| has_port(version, it))
    };
    let exposed: Vec<String> =
        companions.iter().filter(is_exposed).map(|it| it.name.clone()).collect();
    if !exposed.is_empty() {
        return Some(Obstacle::Services(exposed));
    }
    if let Some((name, _)) = definition.database.iter().find(|(_, it)| it.keep.0 == 0) {
        return Some(Obstacle::NoHistory(name.clone()));
    }
    view.lacking(FEATURE).next().map(|_| Obstacle::OlderNode)
}

/// Returns whether clients reach a stack's service. A connection of the ingress may outlast the drain.
fn has_port(definition: &Definition, companion: &Companion) -> bool {
    let Companion { name: service, held_ports, .. } = companion;
    let own = definition.stack.as_ref().and_then(|it| it.services.get(service));
    let mut served = definition.destinations().filter_map(|it| definition.locate(&it)?.0);
    own.is_some_and(|it| it.ports.iter().any(|port| !held_ports.contains(port)))
        || served.any(|it| it == service)
}

fn epoch(app: &App) -> Option<u64> {
    app.zone.as_ref().map(|zone| zone.claim.epoch)
}

impl Attempt {
    /// Returns the attempt of the version `definition` of `app`, whose restore points `node` has just recorded.
    #[must_use]
    pub fn of(
        (app, definition): (&App, &Definition),
        node: NodeId,
        now_ms: u64,
        obstacle: Option<Obstacle>,
    ) -> Attempt {
        let parts = definition.database.keys().cloned().collect();
        Attempt::new(
            parts,
            epoch(app),
            node,
            now_ms,
            obstacle.map_or(Stage::Preparing, Stage::Kept),
        )
    }

    /// Returns the time to which `node` restores before it starts `app`, and those of the `open` databases
    /// that go back.
    ///
    /// # Errors
    ///
    /// Fails if it must leave the data alone.
    pub fn plan<'a>(
        &self,
        app: &App,
        open: impl Iterator<Item = &'a Name>,
        node: NodeId,
    ) -> Result<(u64, Vec<&'a Name>), Obstacle> {
        assert!(self.is_open(), "a program may have written after an attempt has ended");
        if self.stage == Stage::Preparing {
            // The command has not begun.
            return Ok((self.began_ms, Vec::new()));
        }
        if self.epoch != epoch(app) {
            return Err(Obstacle::OtherZone);
        }
        let at_ms = self.point_ms(node).ok_or(Obstacle::NoPoint)?;
        Ok((at_ms, open.filter(|it| self.parts.contains(it)).collect()))
    }
}

impl View {
    /// Returns the latest run of an application's release command on replicated data.
    #[must_use]
    pub fn attempt(&self, name: &Name) -> Option<&Attempt> {
        self.deployments().releases.get(name)?.attempt.as_ref()
    }

    /// Returns whether the application's next start may have to undo a release command first.
    #[must_use]
    pub fn has_open_attempt(&self, name: &Name) -> bool {
        self.attempt(name).is_some_and(Attempt::is_open)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::record::Key;

    const PRIMARY: NodeId = NodeId([1; 32]);
    const STANDBY: NodeId = NodeId([2; 32]);

    fn app(definition: Value) -> App {
        serde_json::from_value(json!({ "build": 1, "definition": definition })).unwrap()
    }

    fn program(keep: &str) -> App {
        let database = json!({ "main": { "path": "a.db", "keep": keep } });
        app(json!({ "name": "blog", "run": ["/blog"], "database": database }))
    }

    #[test]
    fn a_service_that_may_have_clients_prevents_the_undo() {
        let services = json!({
            "db": { "image": "db" },
            "cache": { "image": "cache", "ports": ["6379/tcp"] },
            "pg": { "image": "pg", "ports": ["5432/tcp"] },
            "web": { "image": "web" },
        });
        let stack = json!({ "project": "p", "web": "web", "services": services });
        let http = json!({ "port": 80, "host": "blog.example" });
        let App { definition, .. } = app(json!({ "name": "blog", "stack": stack, "http": http }));
        for (name, is_needed, is_private, is_exposed) in [
            ("db", true, true, false),
            ("db", false, true, true),
            ("db", true, false, true),
            ("cache", true, true, true),
            ("pg", true, true, false),
            ("web", true, true, true),
        ] {
            let held_ports = ["5432/tcp".into()].into();
            let companions = [Companion { name: name.into(), is_needed, is_private, held_ports }];
            let expected = is_exposed.then(|| Obstacle::Services([name.into()].into()));
            assert_eq!(obstacle(&View::default(), &definition, &companions), expected);
        }
    }

    #[test]
    fn the_undo_needs_a_history_and_this_version_on_every_node() {
        let mut view = View::default();
        assert_eq!(obstacle(&view, &program("1h").definition, &[]), None);
        let found = obstacle(&view, &program("0s").definition, &[]);
        assert_eq!(found, Some(Obstacle::NoHistory("main".parse().unwrap())));
        view.take(Key::Up(STANDBY).text().as_bytes(), Some(b"0"));
        assert_eq!(obstacle(&view, &program("1h").definition, &[]), Some(Obstacle::OlderNode));
    }

    #[test]
    fn only_a_complete_point_from_before_the_command_counts() {
        let mut app = program("1h");
        let main: [Name; 1] = ["main".parse().unwrap()];
        let mut attempt = Attempt::of((&app, &app.definition), PRIMARY, 10, None);
        attempt.add_point(STANDBY, &[], 11);
        attempt.stage = Stage::Running;
        attempt.add_point(STANDBY, &main, 12);
        assert_eq!(attempt.plan(&app, main.iter(), STANDBY), Err(Obstacle::NoPoint));
        assert_eq!(attempt.plan(&app, main.iter(), PRIMARY), Ok((10, main.iter().collect())));

        let id = "01".repeat(16);
        let zone =
            json!({ "own": id, "secret": "s", "claim": { "epoch": 3, "zone": id }, "gates": {} });
        app.zone = Some(serde_json::from_value(zone).unwrap());
        assert_eq!(attempt.plan(&app, main.iter(), PRIMARY), Err(Obstacle::OtherZone));
    }
}
