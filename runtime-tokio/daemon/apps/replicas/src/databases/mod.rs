//! Replicated application databases, with a replica on each node that may run the program.
//!
//! [`quorate_core::replication`] decides which replica may become the primary, when a commit is
//! durable, and whether a file can be trusted. The in-sync set is stored in the cluster's registry.
//! These modules execute the decisions:
//!
//! - `all`: the set of replicas that are open on this node; `serve`: the task that keeps one open.
//! - `replica`: the trait of both kinds of replica, which `sqlite` and `volume` implement.
//! - `host`: the machine's records and events. Each replica has its own host, record log, and
//!   endpoint behind the node's listener.
//! - `file`: the database file, accessed only by a dedicated thread; `disk`, `record`, `mark`: the
//!   primitive operations on it and on its replica's directory; `migrate`: that directory's former format.
//! - `background`: the machine's requests to the registry and to other nodes; `report`: the status that
//!   the node publishes for its replica.
//! - `errors`: why an operation fails.
//! - `create`: a new, empty database.
//! - `pages`: comparing pages with another node; `staged`: what an unfinished transfer has received.
//! - `scrub`, `log_check`: finding damage; `damage`: its reports; `probe`: finding a hung disk.
//! - `opening`: the checks of a replica before it is opened.
//! - `quarantine`: quarantined databases, which diverged from the other replicas.
//! - `ownership`: the owner and mode of the files.
//! - `history`: point-in-time history; `timelines`: when its states are valid; `restore` restores one of its states.
//! - `migration`: a declared change to a stopped application's databases.
//! - `snapshot`: a consistent copy for backups.
//! - `volume`: the replica of an application's volumes, which has the same handle.
//!
//! ```text
//! DATA/apps/NAME/database/DB/      the replica's log and related files
//! DATA/apps/NAME/past/DB/          point-in-time history
//! DATA/apps/NAME/files/            base directory for relative database paths
//! ```

mod all;
mod background;
mod create;
pub mod damage;
pub(crate) mod disk;
pub mod errors;
mod file;
pub(crate) mod history;
mod host;
mod job;
pub(crate) mod log_check;
mod mark;
mod migrate;
pub mod migration;
mod opening;
pub mod ownership;
pub(crate) mod pages;
pub mod pending_restore;
mod probe;
mod quarantine;
mod record;
mod replica;
mod report;
pub mod restore;
pub mod scrub;
mod serve;
pub mod snapshot;
mod sqlite;
mod staged;
mod timelines;
pub mod volume;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_core::apps::definition::volumes;
use quorate_core::apps::definition::{self, Definition};
use quorate_core::apps::record::Key;
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::proof::Positions;
use quorate_core::machine::{NodeId, Time};
use quorate_core::replication::Registered;
use quorate_core::replication::local::{Lag, Operation, ReplicaProgress, Status, Wait};
use quorate_platform::clock::boot_ns;
use quorate_platform::sys::Sender;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::disk::storage::Probe;
use quorate_runtime_tokio::host::handle::Handle;
use quorate_runtime_tokio::net::shared_listener::Rooms;
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use quorate_runtime_tokio::net::tls::Identity;
use quorate_runtime_tokio::node::presence::EphemeralKeys;
use quorate_runtime_tokio::task;
use tokio::net::TcpStream;
use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;

use all::Context;
pub use all::Databases;
use damage::{DamageLog, DamageReporter};
use disk::DatabaseDisk;
use errors::{DatabaseError, Result};
use host::ReplicaDelegate;
use job::{Job, Reply};
use pending_restore::PendingRestore;
pub use probe::Probes;
use replica::LocalReplica;
pub(crate) use serve::until_closed;
pub use timelines::Timelines;

/// Evaluates `$body` with `$kind` as the [`LocalReplica`] that a [`DatabaseSpec`] describes.
macro_rules! with_kind {
    ($spec:expr, $kind:ident => $body:expr) => {
        if $spec.is_volume {
            type $kind = $crate::databases::volume::OpenVolume;
            $body
        } else {
            type $kind = $crate::databases::OpenReplica;
            $body
        }
    };
}
use with_kind;

/// The node's resources that databases use.
#[derive(Clone, Debug)]
pub struct NodeContext {
    pub node: Node,
    pub identity: Identity,
    pub rooms: Rooms<TcpStream>,
    /// The directory that contains all applications' directories.
    pub folder: PathBuf,
    /// The binary of the node's helper processes.
    pub binary: PathBuf,
    /// The directories of the replicas that must stay closed, whichever handle has opened them.
    /// Invariant: each live `Paused` guard has one entry, so a directory may appear several times.
    pub paused: watch::Sender<Vec<PathBuf>>,
    pub images: quorate_programs::images::Images,
    pub damage: DamageLog,
    pub ledger: volume::Ledger,
    pub probes: Probes,
    pub restore_points: history::Requests,
    pub timelines: Timelines,
    /// The scrubber's progress in the database of a stopped application.
    pub closed_pass: Arc<std::sync::Mutex<scrub::ClosedPass>>,
    pub closed_history_pass: scrub::HistoryPass,
    pub extracted_pass: scrub::ExtractedPass,
}

impl NodeContext {
    fn streams(&self) -> Streams {
        Streams::new(self.identity.clone(), self.rooms.clone())
    }

    /// Returns the address of the endpoint `room` on another node.
    async fn address_of(&self, peer: NodeId, room: &str) -> Option<String> {
        let contacts = self.node.contacts().await.ok()?;
        let contact = contacts.into_iter().find(|contact| contact.node == peer)?;
        Some(format!("{}/{room}", contact.address))
    }
}

/// Identifies a database, with its settings and its paths on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DatabaseSpec {
    app: Name,
    name: Name,
    /// Selects the [`LocalReplica`]. Invariant: the replica's task publishes only the matching variant of [`Open`].
    is_volume: bool,
    /// The database file. For volumes, it is where the restore of a backup leaves their archive.
    path: PathBuf,
    copies: usize,
    /// Retention period of the point-in-time history.
    retention: Duration,
    /// Directory of the replica's log and related files. Invariant: a task opens the replica only while it holds
    /// the lock on this directory.
    folder: PathBuf,
    /// Directory of the point-in-time history.
    history_dir: PathBuf,
}

impl DatabaseSpec {
    /// Returns `None` if the application has no database called `name`.
    fn of(
        node_context: &NodeContext,
        definition: &Definition,
        name: &Name,
    ) -> Option<DatabaseSpec> {
        let app = &definition.name;
        let database = definition.database.get(name)?;
        let below = |what| node_context.folder.join(app.as_str()).join(what).join(name.as_str());
        Some(DatabaseSpec {
            app: app.clone(),
            name: name.clone(),
            is_volume: definition.is_image(name),
            path: match definition.is_image(name) {
                true => below("database").join(volume::BACKUP),
                false => path_of(&node_context.folder, app, &database.path),
            },
            copies: database.copies as usize,
            retention: Duration::from_millis(database.keep.0),
            folder: below("database"),
            history_dir: below("past"),
        })
    }

    fn disk(&self) -> DatabaseDisk {
        DatabaseDisk::new(&self.folder, &self.path)
    }

    fn damage(&self, node_context: &NodeContext) -> DamageReporter {
        node_context.damage.reporter(&self.app, &self.folder)
    }

    fn history_damage(&self, node_context: &NodeContext) -> DamageReporter {
        node_context.damage.reporter(&self.app, &self.history_dir)
    }

    /// What a container has cached of the present data must not meet the restored one.
    fn discard_containers(&self, node_context: &NodeContext) {
        quorate_programs::backend::retained::discard(&node_context.folder.join(self.app.as_str()));
    }

    /// Returns the registry key of the in-sync set.
    fn key(&self) -> String {
        Key::Database(self.app.clone(), self.name.clone()).text()
    }

    /// Returns the registry key under which `node` reports the status of its replica.
    fn report_key(&self, node: NodeId) -> String {
        Key::Copy(self.app.clone(), self.name.clone(), node).text()
    }
}

/// The handles of an SQLite database's open replica.
#[derive(Clone, Debug)]
struct OpenReplica {
    handle: Handle<ReplicaDelegate>,
    jobs: Sender<Job>,
    progress: watch::Receiver<ReplicaProgress>,
    log: Option<Probe>,
}

/// An open replica of either kind.
#[derive(Clone, Debug)]
enum Open {
    Database(OpenReplica),
    Volume(volume::OpenVolume),
}

/// Handle to this node's replica of one database. Clones share the replica, which is closed when
/// the last one is dropped.
#[derive(Clone, Debug)]
pub struct Database {
    node_context: NodeContext,
    spec: Arc<DatabaseSpec>,
    /// `None` while the replica is closed or being opened; an error after it has failed.
    open: watch::Receiver<Option<Result<Open, Arc<DatabaseError>>>>,
    status: watch::Receiver<Option<Status>>,
    /// The registry's in-sync set, once it is known.
    registered: watch::Sender<Option<Registered>>,
    context: watch::Sender<Context>,
    /// Notifies the replica's task when the last handle is dropped.
    handles: watch::Sender<()>,
    /// A pending restore, applied before the database is next given to a program.
    pending_restore: PendingRestore,
    history_pass: scrub::HistoryPass,
    /// For a file archive, the way to the watchdog that replicates its directories.
    watchdog: watch::Sender<Option<tokio::sync::mpsc::Sender<scrub::DirectoryCheck>>>,
}

/// The task that keeps a replica open, with its ends of the channels to a [`Database`].
struct ReplicaTask {
    node_context: NodeContext,
    spec: Arc<DatabaseSpec>,
    /// `None` while the replica is being opened; an error after it has failed.
    open: watch::Sender<Option<Result<Open, Arc<DatabaseError>>>>,
    /// Invariant: only the task sets it to `None` or changes its `opening`. Others update it through
    /// [`replica::publish_status`].
    status: watch::Sender<Option<Status>>,
    registered: watch::Receiver<Option<Registered>>,
    context: watch::Receiver<Context>,
    /// Closes when the last handle is dropped.
    handles: watch::Receiver<()>,
    /// Publishes the replica's report. `None` for a replica that is opened only to be read.
    notes: Option<EphemeralKeys>,
}

impl PartialEq for Database {
    /// Returns whether both are clones of the same handle.
    fn eq(&self, other: &Database) -> bool {
        Arc::ptr_eq(&self.spec, &other.spec)
    }
}

/// Sends a job to the thread that owns the database file, and waits for the reply.
async fn run_job<T>(jobs: &Sender<Job>, job: impl FnOnce(Reply<T>) -> Job) -> Result<T> {
    let (sender, receiver) = oneshot::channel();
    jobs.send(job(sender)).map_err(|_| DatabaseError::ThreadFailed)?;
    receiver.await.map_err(|_| DatabaseError::ThreadFailed)?
}

/// Returns the path of a database file on this node.
pub fn path_of(folder: &Path, app: &Name, path: &str) -> PathBuf {
    // An absolute `path` replaces the prefix.
    folder.join(app.as_str()).join("files").join(path)
}

/// Returns the directories of an application's databases that somebody else has created on this machine.
/// The node leaves their owner as it is.
#[must_use]
pub fn foreign_directories(folder: &Path, definition: &Definition) -> Vec<PathBuf> {
    let own = folder.join(definition.name.as_str());
    let foreign = definition.database.iter().filter_map(|(name, database)| {
        let path = path_of(folder, &definition.name, &database.path);
        let created = ownership::created(&own.join("database").join(name.as_str()));
        let directory = path.parent()?.to_owned();
        (!directory.starts_with(&own) && !created.contains(&directory)).then_some(directory)
    });
    foreign.collect()
}

/// Refuses a database's `path` if it names one of the node's own files, which a replica would replace.
pub(crate) fn check_path(folder: &Path, path: &Path) -> Result<()> {
    let leaves_its_start = path.components().any(|part| part == std::path::Component::ParentDir);
    if path.starts_with(folder) && !leaves_its_start {
        return Ok(());
    }
    // The data directory may be named in another way.
    let real = |path: &Path| path.ancestors().find_map(|it| it.canonicalize().ok());
    if real(path).zip(real(folder)).is_some_and(|(path, folder)| path.starts_with(folder)) {
        return Ok(());
    }
    quorate_platform::own_files::check(path)
        .map_err(|error| DatabaseError::OwnFile(path.to_owned(), error))
}

/// Returns the environment variables that give a program the paths of its data.
pub fn variables(folder: &Path, definition: &Definition) -> Vec<(String, String)> {
    let variable = |(name, database): (&Name, &definition::Database)| {
        let name = name.as_str().to_uppercase().replace('-', "_");
        let path = path_of(folder, &definition.name, &database.path);
        (format!("QUORATE_DATABASE_{name}"), path.to_string_lossy().into_owned())
    };
    let directory = |(number, path): (usize, &String)| {
        let path = path_of(folder, &definition.name, path);
        (format!("QUORATE_FILES_{number}"), path.to_string_lossy().into_owned())
    };
    let volume = |(name, settings)| {
        let host = || volume::host_path(folder, definition, name).to_string_lossy().into_owned();
        (
            volumes::variable(name),
            definition.container_path(settings).map_or_else(host, str::to_owned),
        )
    };

    let directories = (1..).zip(&definition.files).map(directory);
    let databases = definition.own_databases().map(variable);
    databases.chain(directories).chain(definition.volume.iter().map(volume)).collect()
}

/// Returns an application's replicated directories on node `me`, if it has any.
pub fn directories(
    folder: &Path,
    me: NodeId,
    definition: &Definition,
) -> Option<quorate_files::Config> {
    let resolve = |path: &String| path_of(folder, &definition.name, path);
    let databases = definition.database.values().map(|it| resolve(&it.path));
    let patterns = definition.exclude.iter().map(|it| it.trim_start_matches('/').into());
    Some(quorate_files::Config {
        archive: resolve(&definition.database[definition.archive()?].path),
        directories: definition.files.iter().map(|it| (it.clone(), resolve(it))).collect(),
        // The node's data directory may be inside a replicated one.
        excluded: databases.chain(folder.parent().map(Path::to_owned)).chain(patterns).collect(),
        state: folder.join(definition.name.as_str()),
        node: me.to_string(),
        numeric_owners: definition.image.is_some(),
    })
}

impl Database {
    /// Creates a handle and the task that serves it, without starting the task.
    fn new(
        node_context: NodeContext,
        spec: DatabaseSpec,
        context: Context,
    ) -> (Database, ReplicaTask) {
        let open = watch::Sender::new(None);
        let status = watch::Sender::new(None);

        let database = Database {
            node_context: node_context.clone(),
            spec: Arc::new(spec),
            open: open.subscribe(),
            status: status.subscribe(),
            registered: watch::Sender::new(None),
            context: watch::Sender::new(context),
            handles: watch::Sender::new(()),
            pending_restore: PendingRestore::default(),
            history_pass: Arc::default(),
            watchdog: watch::Sender::new(None),
        };

        let task = ReplicaTask {
            node_context,
            spec: Arc::clone(&database.spec),
            open,
            status,
            registered: database.registered.subscribe(),
            context: database.context.subscribe(),
            handles: database.handles.subscribe(),
            notes: None,
        };
        (database, task)
    }

    fn open(
        node_context: NodeContext,
        spec: DatabaseSpec,
        context: Context,
        notes: Option<EphemeralKeys>,
    ) -> Database {
        let (database, server) = Database::new(node_context, spec, context);
        task::spawn(ReplicaTask { notes, ..server }.run());
        database
    }

    /// Opens the replica of a stopped application, without a report, until the new handle is dropped.
    fn open_stopped(&self) -> Database {
        let context = Context { stopped: true, ..Context::default() };
        Database::open(self.node_context.clone(), (*self.spec).clone(), context, None)
    }

    /// Returns the replica in `open` that matches the definition, or else a handle to the closed
    /// replica.
    pub fn find(
        node_context: &NodeContext,
        open: Vec<Database>,
        definition: &Definition,
        name: &Name,
    ) -> Option<Database> {
        let spec = DatabaseSpec::of(node_context, definition, name)?;
        let open = open.into_iter().find(|database| *database.spec == spec);
        Some(
            open.unwrap_or_else(|| Database::new(node_context.clone(), spec, Context::default()).0),
        )
    }

    /// Returns whether no task serves this handle.
    fn is_closed(&self) -> bool {
        self.handles.is_closed()
    }

    /// Returns the path of the database file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.spec.path
    }

    /// Returns the paths that belong to the program's user: the database's files, and the
    /// directories that this node created for them.
    pub fn owned_paths(&self) -> Vec<PathBuf> {
        let DatabaseSpec { path, folder, .. } = &*self.spec;
        let files = ["", "-wal", "-shm"].map(|suffix| quarantine::with_suffix(path, suffix));
        let created = ownership::created(folder);
        // A restore creates these without a record.
        let own = path_of(&self.node_context.folder, &self.spec.app, "");
        let is_plain = !path.components().any(|part| part == std::path::Component::ParentDir);
        let is_ours = |it: &PathBuf| created.contains(it) || is_plain && it.starts_with(&own);
        let directories = path.ancestors().skip(1).map(Path::to_owned).filter(is_ours);
        directories.chain(files).collect()
    }

    /// Waits until the replica has been opened, or that has failed. It is reopened after a change of the
    /// definition, for example.
    async fn until_opened(&self) {
        let _ = self.open.clone().wait_for(Option::is_some).await;
    }

    /// Returns the last transaction ID and page checksum of each replica, if all are trusted.
    pub async fn positions(databases: &[Database]) -> Option<Positions> {
        let mut positions = Positions::new();
        for database in databases {
            let me = database.node_context.node.id();
            let position = with_kind!(database.spec, Kind => {
                Kind::of(database).ok()?.in_sync_position(me).await.ok()??
            });
            positions.insert(database.name().clone(), (position.txid, position.checksum));
        }
        Some(positions).filter(|positions| !positions.is_empty())
    }

    /// Sends another zone the pages that differ from its own.
    pub(crate) async fn send_pages(&self, stream: Stream) -> io::Result<()> {
        with_kind!(self.spec, Kind => Kind::send_to_zone(self, stream).await)
    }

    /// Executes an operation on the replica. Dropping the future cancels its remaining steps.
    pub async fn perform(&self, operation: Operation) -> Result<()> {
        with_kind!(self.spec, Kind => replica::perform::<Kind>(self, operation, |wait| wait).await)
    }

    /// Waits until the in-sync replicas have every change that this primary has now.
    ///
    /// # Errors
    ///
    /// Fails if the replica is not the primary, or stops being it.
    pub async fn replicated(&self) -> Result<(), String> {
        let me = self.node_context.node.id();
        with_kind!(self.spec, Kind => Ok(Kind::of(self)?.until_replicated(me).await?))
    }

    /// Replicates the commits of a command that has run outside the commit gate.
    pub async fn capture_commits(&self) -> Result<()> {
        with_kind!(self.spec, Kind => Kind::capture_commits(self).await)
    }

    /// Captures a blocked commit, and waits until `lag` allows it to be acknowledged. It fails for volumes,
    /// which have no commit gate.
    pub async fn commit(&self, lag: &Mutex<Lag>) -> Result<()> {
        let relax = |wait| {
            let Wait::Commit(txid) = wait else { return wait };
            let mut lag = lag.lock().unwrap_or_else(PoisonError::into_inner);
            Wait::Commit(lag.commit(txid, Time(boot_ns() / 1_000)))
        };
        replica::perform::<OpenReplica>(self, Operation::Commit, relax).await
    }
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    spawn_blocking(work).await?
}
