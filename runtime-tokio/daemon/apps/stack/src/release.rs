//! Finds the services that run beside a project's release command.

use quorate_apps::definition::release::undo::Companion;

use crate::Project;
use crate::model::{dependencies, entries};

impl Project {
    /// Describes the services that run beside a release command in `service`.
    #[must_use]
    pub fn companions(&self, service: &str) -> Vec<Companion> {
        let needed = dependencies(&self.model, service);
        let describe = |name: String| {
            let settings = &self.model["services"][&name];
            let mut networks =
                entries(&settings["networks"]).map(|(it, _)| &self.model["networks"][it]);
            let is_shared = |network: &serde_json::Value| {
                network["external"] == true
                    || network["driver"].as_str().is_some_and(|it| it != "bridge")
            };
            let is_private = settings["network_mode"].is_null() && !networks.any(is_shared);
            Companion {
                is_needed: needed.contains(&name),
                is_private,
                name,
                held_ports: Vec::new(),
            }
        };
        self.before_release(service).into_iter().map(describe).collect()
    }
}
