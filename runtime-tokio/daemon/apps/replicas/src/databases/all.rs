//! The set of replicas that are open on this node.

use std::sync::Arc;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::history::Tiers;
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::replication::Registered;
use quorate_core::replication::local::Status;
use quorate_core::supervisor::ReplicaContext;
use quorate_runtime_tokio::node::presence::EphemeralKeys;
use quorate_runtime_tokio::task;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use super::{Database, DatabaseSpec, NodeContext};

/// A replica's settings from the supervisor.
#[derive(Clone, Debug, Default)]
pub(super) struct Context {
    pub(super) others: ReplicaContext,
    /// Whether the replica is closing because the application was stopped or removed.
    pub(super) stopped: bool,
    /// On the primary: the progress of a file archive.
    pub(super) files: String,
    /// On the primary: the watchdog's warnings about the program's data.
    pub(super) warnings: Vec<String>,
    /// On the primary: when the latest snapshot was last known to be current, and why no newer one
    /// was taken.
    pub(super) snapshot: (Option<u64>, String),
    /// On the primary: the definition with which the volumes are mounted.
    pub(super) definition: Option<Arc<Definition>>,
    /// The tiers of the history, which change without a restart.
    pub(super) tiers: Tiers,
    /// For files and volumes: the histories of the databases that may refer to them.
    pub(super) referring: Vec<std::path::PathBuf>,
}

/// All database replicas that are open on this node.
#[derive(Debug)]
pub struct Databases {
    node_context: NodeContext,
    keys: EphemeralKeys,
    /// Receives the name of an application whenever one of its replicas has a new status.
    changes: mpsc::Sender<Name>,
    /// Each replica, with the last status that the supervisor was given.
    all: SortedMap<Name, Vec<(Database, Option<Status>)>>,
    /// Publishes the replicas to other tasks.
    published: watch::Sender<SortedMap<Name, Vec<Database>>>,
    /// Has the history of closed volumes give way. A simulated node has no volumes.
    _closed: Option<AbortOnDropHandle<()>>,
}

impl Drop for Databases {
    fn drop(&mut self) {
        // Receivers keep the last value, which would keep the replicas open.
        self.published.send_replace(SortedMap::new());
    }
}

impl Databases {
    pub fn new(
        node_context: NodeContext,
        keys: EphemeralKeys,
        changes: mpsc::Sender<Name>,
    ) -> Databases {
        let all = SortedMap::new();
        let published = watch::Sender::default();
        let attend = node_context.ledger.clone().attend_to_closed(node_context.folder.clone());
        let closed = (!cfg!(madsim)).then(|| AbortOnDropHandle::new(task::spawn(attend)));
        Databases { node_context, keys, changes, all, published, _closed: closed }
    }

    pub fn subscribe(&self) -> watch::Receiver<SortedMap<Name, Vec<Database>>> {
        self.published.subscribe()
    }

    /// Returns an application's open databases, sorted by name.
    pub fn of(&self, app: &Name) -> Vec<Database> {
        self.all.get(app).into_iter().flatten().map(|(database, _)| database.clone()).collect()
    }

    pub fn get(&self, app: &Name, name: &Name) -> Option<&Database> {
        self.all.get(app)?.iter().map(|(database, _)| database).find(|it| it.name() == name)
    }

    /// Returns the statuses of an application's replicas that have changed since the last call.
    pub fn new_statuses(&mut self, app: &Name) -> Vec<(Name, Option<Status>)> {
        let changed = |(database, last): &mut (Database, Option<Status>)| {
            let status = database.status.borrow().clone();
            (std::mem::replace(last, status.clone()) != status)
                .then(|| (database.name().clone(), status))
        };
        self.all.get_mut(app).into_iter().flatten().filter_map(changed).collect()
    }

    pub fn open(&mut self, definition: &Definition) {
        let app = &definition.name;
        let specs = definition
            .database
            .keys()
            .filter_map(|name| DatabaseSpec::of(&self.node_context, definition, name));

        let open = |spec: DatabaseSpec| {
            let keys = Some(self.keys.clone());
            let context = Context {
                tiers: definition.history.unwrap_or_default(),
                referring: self.referring(definition, &spec.name),
                ..Context::default()
            };
            let database = Database::open(self.node_context.clone(), spec, context, keys);

            let mut status = database.status.clone();
            let changes = self.changes.clone();
            let app = app.clone();
            task::spawn(async move {
                while status.changed().await.is_ok() && changes.send(app.clone()).await.is_ok() {}
            });
            (database, None)
        };

        self.all.insert(app.clone(), specs.map(open).collect());
        self.published.send_modify(|all| drop(all.insert(app.clone(), self.of(app))));
    }

    /// Returns the histories of the databases whose rows may refer to files in `part`.
    fn referring(&self, definition: &Definition, part: &Name) -> Vec<std::path::PathBuf> {
        let has_files = definition.is_archive(part) || definition.is_image(part);
        let own = definition.own_databases().filter(|(_, it)| has_files && it.keep.0 > 0);
        let specs =
            own.filter_map(|(name, _)| DatabaseSpec::of(&self.node_context, definition, name));
        specs.map(|it| it.history_dir).collect()
    }

    /// Gives each open replica the tiers of its application's latest definition.
    pub fn follow_tiers(&self, view: &View) {
        for (name, databases) in &self.all {
            let Some(app) = view.app(name) else { continue };
            let tiers = app.definition.history.unwrap_or_default();
            for (database, _) in databases {
                database
                    .context
                    .send_if_modified(|it| std::mem::replace(&mut it.tiers, tiers) != tiers);
            }
        }
    }

    /// Ends the repairs for removed applications, and those of replicas that will not be opened again.
    pub fn abandon_leftovers(&self, view: &View) {
        self.node_context.damage.abandon(|name, folder| {
            let own = self.node_context.folder.join(name.as_str());
            let is_replica = ["database", "past"].iter().any(|it| folder.starts_with(own.join(it)));
            let is_open = self.all.contains_key(name);
            view.app(name).is_some_and(|app| !is_replica || is_open || app.rests())
        });
    }

    pub fn close(&mut self, app: &Name, stopped: bool) {
        for (database, _) in self.all.get(app).into_iter().flatten() {
            database.context.send_modify(|context| context.stopped = stopped);
        }
        self.all.remove(app);
        self.published.send_modify(|all| drop(all.remove(app)));
    }
}

impl Database {
    pub fn set_context(&self, others: ReplicaContext) {
        self.context.send_modify(|context| context.others = others);
    }

    pub fn report_warnings(&self, warnings: &[String]) {
        self.context.send_modify(|context| warnings.clone_into(&mut context.warnings));
    }

    pub fn report_files(&self, status: &str) {
        self.context.send_modify(|context| status.clone_into(&mut context.files));
    }

    /// Publishes in the primary's status when the latest snapshot was last known to be current,
    /// and a warning, which may be empty.
    pub fn report_snapshot(&self, current_ms: Option<u64>, warning: &str) {
        let status = (current_ms, warning.to_owned());
        self.context
            .send_if_modified(|it| std::mem::replace(&mut it.snapshot, status.clone()) != status);
    }

    pub fn register(&self, set: Registered) {
        self.registered.send_replace(Some(set));
    }
}
