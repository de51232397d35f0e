//! The services of this node's applications. They are published after the last startup step and
//! withdrawn before the first shutdown step. They follow the definition while the application runs,
//! so a new tag needs no restart.

use std::sync::Arc;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::{View, encode};
use quorate_core::apps::service::health::ServiceChecks;
use quorate_core::apps::service::{Answers, Instance, State, id_of, key};
use quorate_core::apps::update::is_withheld;
use quorate_core::apps::values::{Id, Name};
use quorate_core::machine::sorted::SortedMap;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::presence::EphemeralKeys;
use tokio::sync::watch;

use crate::services::address;

/// The services that this node's applications publish. See the [module documentation](self).
#[derive(Debug)]
pub(crate) struct Offers {
    node: Node,
    notes: EphemeralKeys,
    programs: SortedMap<Name, PublishedProgram>,
}

#[derive(Debug)]
struct PublishedProgram {
    definition: Arc<Definition>,
    /// Whether the program's services are published.
    is_up: bool,
    /// Whether a blue-green update keeps them out of the catalogue.
    is_withheld: bool,
    answers: Answers,
    state: State,
    /// The cause of the last health check's failure, or empty if it passed.
    why: String,
    /// Written by this run's checkers, and published by the next [`Offers::reconcile`].
    checks: watch::Sender<ServiceChecks>,
    /// The registry keys and values under which the program's services are published.
    keys: SortedMap<String, Vec<u8>>,
}

impl Offers {
    pub(crate) fn new(node: Node, notes: EphemeralKeys) -> Offers {
        Offers { node, notes, programs: SortedMap::new() }
    }

    /// Starts tracking a program that is starting with `definition`.
    pub(crate) fn begin(&mut self, app: &Name, definition: &Arc<Definition>) {
        let program = PublishedProgram {
            definition: Arc::clone(definition),
            is_up: false,
            is_withheld: false,
            answers: Answers::new(definition.check.failures),
            state: State::Passing,
            why: String::new(),
            checks: watch::Sender::new(ServiceChecks::new(&definition.health)),
            keys: SortedMap::new(),
        };
        self.programs.insert(app.clone(), program);
    }

    /// Publishes the services of a program that is ready. The future waits until they are in the
    /// registry.
    pub(crate) fn publish(&mut self, app: &Name) -> impl Future<Output = ()> + Send + use<> {
        let touched = self.change(app, |program| program.is_up = true);
        self.notes.until_written(touched)
    }

    /// Withdraws a program's services. The future waits until they are removed from the registry.
    pub(crate) fn withdraw(&mut self, app: &Name) -> impl Future<Output = ()> + Send + use<> {
        let touched = self.change(app, |program| program.is_up = false);
        self.programs.remove(app);
        self.notes.until_written(touched)
    }

    /// Records the result of a health check. `cause` is set if it failed.
    pub(crate) fn on_health_check(&mut self, app: &Name, cause: Option<&String>) {
        self.change(app, |program| {
            program.state = program.answers.heard(cause.is_none());
            program.why = cause.cloned().unwrap_or_default();
        });
    }

    /// Returns where a program's named checks record their results.
    pub(crate) fn checks(&self, app: &Name) -> Option<watch::Sender<ServiceChecks>> {
        self.programs.get(app).map(|program| program.checks.clone())
    }

    /// Applies changes to the services in each definition, provided that it still describes the
    /// running program. Also picks up a change of the node's address.
    pub(crate) fn reconcile(&mut self, view: &View) {
        let apps: Vec<Name> = self.programs.keys().cloned().collect();
        for app in apps {
            let latest = view.app(&app).map(|app| &app.definition);
            self.change(&app, |program| {
                program.is_withheld = is_withheld(view, &program.definition);
                let newer = latest.filter(|latest| {
                    latest.service != program.definition.service
                        && latest.runs_like(&program.definition)
                });
                if let Some(newer) = newer {
                    program.definition = Arc::new(newer.clone());
                }
            });
        }
    }

    /// Applies `change` to a program's state and updates the registry to match. Returns the
    /// affected keys.
    fn change(&mut self, app: &Name, change: impl FnOnce(&mut PublishedProgram)) -> Vec<String> {
        let Some(program) = self.programs.get_mut(app) else { return Vec::new() };
        change(program);
        let (id, node) = (id_of(app, self.node.id()), Id(self.node.id()));
        // A program with a virtual IP is published at that address.
        let moves = program.definition.address.first().map(|vip| vip.ip.address.to_string());
        let mut keys = SortedMap::new();
        let is_listed = program.is_up && !program.is_withheld;
        for (name, service) in program.definition.service.iter().filter(|_| is_listed) {
            let (state, why) = program.checks.borrow().state(name, program.state, &program.why);
            let instance = Instance {
                node,
                app: Some(app.clone()),
                address: address(&self.node, service.address.as_ref().or(moves.as_ref())),
                service: service.clone(),
                state,
                why,
                ttl: None,
                origin: None,
            };
            keys.insert(key(name, &id), encode(&instance));
        }
        let touched: Vec<String> = program.keys.keys().chain(keys.keys()).cloned().collect();
        for key in touched.iter().filter(|key| keys.get(*key) != program.keys.get(*key)) {
            self.notes.set(key.clone(), keys.get(key).cloned());
        }
        program.keys = keys;
        touched
    }
}
