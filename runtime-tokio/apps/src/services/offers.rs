//! What this node's applications offer: published once all steps on their way up are done, withdrawn before the first on
//! the way down. While they run it follows their definition, so that a new tag needs no restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::{View, encode};
use quorate_core::apps::service::{Answers, Instance, State, id_of, key};
use quorate_core::apps::words::{Id, Name};
use quorate_runtime_tokio::Node;
use tokio::time::timeout;

use super::address;
use crate::presence::Notes;

/// A program waits no longer for its services to be known, or to be forgotten: without a majority they cannot be, and
/// it is to run, or to end in time, all the same.
const SETTLED_WITHIN: Duration = Duration::from_millis(300);

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Offers {
    node: Node,
    notes: Notes,
    programs: BTreeMap<Name, Program>,
}

#[derive(Debug)]
struct Program {
    definition: Arc<Definition>,
    /// Whether others may be sent there.
    is_up: bool,
    answers: Answers,
    state: State,
    /// Why its last health check failed, if it did.
    why: String,
    /// Where it stands.
    keys: BTreeSet<String>,
}

impl Offers {
    pub(crate) fn new(node: Node, notes: Notes) -> Offers {
        Offers { node, notes, programs: BTreeMap::new() }
    }

    /// A program starts, which is defined so.
    pub(crate) fn begin(&mut self, app: &Name, definition: &Arc<Definition>) {
        let program = Program {
            definition: Arc::clone(definition),
            is_up: false,
            answers: Answers::new(definition.check.failures),
            state: State::Passing,
            why: String::new(),
            keys: BTreeSet::new(),
        };
        self.programs.insert(app.clone(), program);
    }

    /// A program does its work: others may be sent there. Waits until they are.
    pub(crate) fn publish(&mut self, app: &Name) -> impl Future<Output = ()> + Send + use<> {
        let touched = self.change(app, |program| program.is_up = true);
        self.settled(touched)
    }

    /// Nobody is to be sent there any more. Waits until nobody is.
    pub(crate) fn withdraw(&mut self, app: &Name) -> impl Future<Output = ()> + Send + use<> {
        let touched = self.change(app, |program| program.is_up = false);
        self.programs.remove(app);
        self.settled(touched)
    }

    /// A health check has passed, or failed for this `cause`.
    pub(crate) fn asked(&mut self, app: &Name, cause: Option<&String>) {
        self.change(app, |program| {
            program.state = program.answers.heard(cause.is_none());
            program.why = cause.cloned().unwrap_or_default();
        });
    }

    /// Takes up what definitions say now, as long as it is about the same programs; and the node's address.
    pub(crate) fn align(&mut self, view: &View) {
        let apps: Vec<Name> = self.programs.keys().cloned().collect();
        for app in apps {
            let said = view.app(&app).map(|app| &app.definition);
            self.change(&app, |program| {
                let newer = said.filter(|said| {
                    said.service != program.definition.service
                        && said.runs_like(&program.definition)
                });
                if let Some(newer) = newer {
                    program.definition = Arc::new(newer.clone());
                }
            });
        }
    }

    /// Changes what is known of a program, and has the registry say the same, at these keys.
    fn change(&mut self, app: &Name, change: impl FnOnce(&mut Program)) -> Vec<String> {
        let Some(program) = self.programs.get_mut(app) else { return Vec::new() };
        change(program);
        let (id, node) = (id_of(app, self.node.id()), Id(self.node.id()));
        // An address that moves with the program is where it is found.
        let moves = program.definition.address.first().map(|held| held.ip.address.to_string());
        let mut keys = BTreeSet::new();
        for (name, service) in program.definition.service.iter().filter(|_| program.is_up) {
            let instance = Instance {
                node,
                app: Some(app.clone()),
                address: address(&self.node, service.address.as_ref().or(moves.as_ref())),
                service: service.clone(),
                state: program.state,
                why: program.why.clone(),
                ttl: None,
            };
            let key = key(name, &id);
            self.notes.set(key.clone(), Some(encode(&instance)));
            keys.insert(key);
        }
        for gone in program.keys.difference(&keys) {
            self.notes.set(gone.clone(), None);
        }
        let touched = program.keys.union(&keys).cloned().collect();
        program.keys = keys;
        touched
    }

    /// Waits until the registry has heard, but not for long: what is not known by then is as soon as it can be.
    fn settled(&self, keys: Vec<String>) -> impl Future<Output = ()> + Send + use<> {
        let settled = self.notes.settled(keys);
        async move { drop(timeout(SETTLED_WITHIN, settled).await) }
    }
}
