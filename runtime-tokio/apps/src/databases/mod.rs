//! The databases of applications: a copy on each node that may run the program.
//!
//! Who may go on, and when a commit is durable, is decided by [`quorate_core::replication`]; who counts stands in the
//! cluster's registry. Around the machine:
//!
//! - `all`: which replicas are open on this node; `serve`: the task that keeps one open.
//! - `host`: its records and events, on a host and log of its own, in a room behind the node's listener.
//! - `file`: the database itself, in a thread that alone touches it.
//! - `beside`: what the machine asks of the registry and of other nodes; `report`: what the node says of its replica.
//! - `pages`: comparing pages with another node.
//! - `aside`: databases that differed from the others.
//! - `offline`: changes made by hand while the replica was closed.
//! - `ownership`: the owner and mode of the files.
//! - `past`, `timeline`: earlier states, and the times for which they are valid; `restore` goes back to one.
//! - `snapshot`: a consistent copy for backups.
//!
//! ```text
//! DATA/apps/NAME/database/DB/      the log of a copy, and what belongs to it
//! DATA/apps/NAME/past/DB/          what it was
//! DATA/apps/NAME/files/            where a database is whose path does not begin with `/`
//! ```

mod all;
pub(crate) mod aside;
mod beside;
mod file;
mod host;
mod job;
pub(crate) mod mark;
mod offline;
pub(crate) mod ownership;
pub(crate) mod pages;
mod past;
mod report;
pub(crate) mod restore;
mod serve;
mod snapshot;
mod timeline;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;

use quorate_core::apps::definition::{self, Definition};
use quorate_core::apps::record::Key;
use quorate_core::apps::words::Name;
use quorate_core::machine::NodeId;
use quorate_core::replication::{Command, Why};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::edge::Actions;
use quorate_runtime_tokio::handle::{Handle, Stopped};
use quorate_runtime_tokio::rooms::Rooms;
use quorate_runtime_tokio::streams::Stream;
use quorate_runtime_tokio::tls::Identity;
use tokio::net::TcpStream;
use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::debug;

use crate::RETRY;
use crate::presence::Notes;
use all::Context;
pub(crate) use all::Databases;
use host::{CopyEdge, Lead, Lending, Order, Told};
use job::{Job, Reply};
use restore::Wish;
use serve::Server;
pub(crate) use serve::until_closed;

/// How often another zone has asked for pages.
static ASKED: AtomicU64 = AtomicU64::new(0);

/// What databases need of their node.
#[derive(Clone, Debug)]
pub(crate) struct House {
    pub(crate) node: Node,
    pub(crate) identity: Identity,
    pub(crate) rooms: Rooms<TcpStream>,
    /// The folder of all applications.
    pub(crate) folder: PathBuf,
}

/// Which database, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Which {
    app: Name,
    name: Name,
    path: PathBuf,
    copies: usize,
    /// It is kept for so long what it was.
    keep: Duration,
    /// The replica's log, and what belongs to it.
    folder: PathBuf,
    /// Its earlier states.
    past: PathBuf,
}

impl Which {
    /// `None` if the application has no database of this name.
    fn of(house: &House, definition: &Definition, name: &Name) -> Option<Which> {
        let (app, database) = (&definition.name, definition.database.get(name)?);
        let below = |what| house.folder.join(app.as_str()).join(what).join(name.as_str());
        Some(Which {
            app: app.clone(),
            name: name.clone(),
            path: path_of(&house.folder, app, &database.path),
            copies: database.copies as usize,
            keep: Duration::from_millis(database.keep.0),
            folder: below("database"),
            past: below("past"),
        })
    }

    /// Where the registry has the in-sync set.
    fn key(&self) -> String {
        Key::Database(self.app.clone(), self.name.clone()).text()
    }

    /// Where a node says how its copy stands.
    fn report(&self, node: NodeId) -> String {
        Key::Copy(self.app.clone(), self.name.clone(), node).text()
    }
}

/// A copy while it is open.
#[derive(Clone, Debug)]
struct Open {
    handle: Handle<CopyEdge>,
    jobs: Sender<Job>,
    told: watch::Receiver<Told>,
}

/// This node's replica of one database. Clones are the same one; it is closed when the last of them is dropped.
#[derive(Clone, Debug)]
pub struct Database {
    house: House,
    which: Arc<Which>,
    /// `None` while it is closed or being opened; an error after it has failed.
    open: watch::Receiver<Option<Result<Open, String>>>,
    fit: watch::Receiver<bool>,
    context: watch::Sender<Context>,
    /// How many callers need it closed for a while.
    paused: watch::Sender<usize>,
    /// What is to be put in its place before a program has it again.
    wish: Wish,
}

impl PartialEq for Database {
    /// Whether both are clones of one handle.
    fn eq(&self, other: &Database) -> bool {
        Arc::ptr_eq(&self.which, &other.which)
    }
}

/// Asks the thread that has the file.
async fn ask<T>(jobs: &Sender<Job>, job: impl FnOnce(Reply<T>) -> Job) -> Result<T, String> {
    let (give, take) = oneshot::channel();
    let gone = "the copy of the database has failed: `quorate app status` says why";
    jobs.send(job(give)).map_err(|_| gone.to_owned())?;
    take.await.unwrap_or_else(|_| Err(gone.to_owned()))
}

/// Waits until this node has the databases of an application for its program, and not as copies of another zone's.
pub(crate) async fn until_open(
    shown: &mut watch::Receiver<BTreeMap<Name, Vec<Database>>>,
    app: &Name,
) -> Vec<Database> {
    let open = shown.wait_for(|shown| shown.contains_key(app)).await;
    let Some(open) = open.ok().map(|shown| shown[app].clone()) else {
        // The node stops.
        return std::future::pending().await;
    };
    open
}

/// Where a database is on a node.
pub(crate) fn path_of(folder: &Path, app: &Name, path: &str) -> PathBuf {
    // What begins with `/` takes the place of all before it.
    folder.join(app.as_str()).join("files").join(path)
}

/// What a program finds its databases by.
pub(crate) fn variables(folder: &Path, definition: &Definition) -> Vec<(String, String)> {
    let variable = |(name, database): (&Name, &definition::Database)| {
        let name = name.as_str().to_uppercase().replace('-', "_");
        let path = path_of(folder, &definition.name, &database.path);
        (format!("QUORATE_DATABASE_{name}"), path.to_string_lossy().into_owned())
    };
    definition.database.iter().map(variable).collect()
}

impl Database {
    /// A handle, and the task that would serve it.
    fn new(house: House, which: Which, context: Context) -> (Database, Server) {
        let (open, fit) = (watch::Sender::new(None), watch::Sender::new(false));
        let database = Database {
            house: house.clone(),
            which: Arc::new(which),
            open: open.subscribe(),
            fit: fit.subscribe(),
            context: watch::Sender::new(context),
            paused: watch::Sender::new(0),
            wish: Wish::default(),
        };
        let (context, paused) = (database.context.subscribe(), database.paused.subscribe());
        let which = Arc::clone(&database.which);
        (database, Server { house, which, open, fit, context, paused, notes: None })
    }

    fn open(house: House, which: Which, context: Context, notes: Option<Notes>) -> Database {
        let (database, server) = Database::new(house, which, context);
        tokio::spawn(Server { notes, ..server }.run());
        database
    }

    /// The replica among `open` that the definition describes, or else a handle to the closed one.
    pub(crate) fn find(
        house: &House,
        open: Vec<Database>,
        definition: &Definition,
        name: &Name,
    ) -> Option<Database> {
        let which = Which::of(house, definition, name)?;
        let open = open.into_iter().find(|database| *database.which == which);
        Some(open.unwrap_or_else(|| Database::new(house.clone(), which, Context::default()).0))
    }

    /// Whether no task serves this handle.
    fn is_closed(&self) -> bool {
        self.paused.is_closed()
    }

    /// The database's file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.which.path
    }

    /// The log that a program syncs with each commit.
    pub(crate) fn log(&self) -> PathBuf {
        let mut log = self.which.path.clone().into_os_string();
        log.push("-wal");
        log.into()
    }

    /// Waits until this copy may, or may not, go on with the program.
    pub(crate) async fn until_fit(&self, wanted: bool) {
        let mut fit = self.fit.clone();
        if fit.wait_for(|fit| *fit == wanted).await.is_err() && wanted {
            std::future::pending::<()>().await;
        }
    }

    /// Waits while the replica is being opened, as it is after a change of the definition.
    async fn opened(&self) -> Result<Open, String> {
        let _ = self.open.clone().wait_for(Option::is_some).await;
        self.now()
    }

    fn now(&self) -> Result<Open, String> {
        let open = self.open.borrow().clone();
        open.unwrap_or_else(|| Err(format!("{} is not open on this node", self.path().display())))
    }

    /// The number of its last change and the checksum of its pages, if it has every commit that a program was told of.
    pub(crate) async fn stands(&self) -> Option<(u64, u64)> {
        let Open { handle, .. } = self.now().ok().filter(|_| *self.fit.borrow())?;
        let me = self.house.node.id();
        let look = move |machine: &Lending, _: &mut CopyEdge| {
            machine.is_trusted(me).then(|| machine.copy.stand().position)
        };
        let position = handle.query(look).await.ok()??;
        (position.txid > 0).then_some((position.txid, position.checksum))
    }

    /// Sends another zone what its pages lack.
    pub(crate) async fn send_pages(&self, stream: Stream) -> io::Result<()> {
        let Open { jobs, .. } = self.now().map_err(io::Error::other)?;
        // Several may ask at once.
        let number = ASKED.fetch_add(1, Ordering::Relaxed);
        let kept = aside::with(&self.which.past, &format!(".sent-{number}"));
        if let Some(above) = kept.parent() {
            std::fs::create_dir_all(above)?;
        }
        let now = ask(&jobs, Job::Sums).await.map_err(io::Error::other)?;
        pages::serve(stream, &jobs, (kept, self.path()), Some(now)).await
    }

    /// Closes the database to whoever wrote to it before, and gets all that others have. Holding the name under `token`.
    pub(crate) async fn lead(&self, token: u64) -> Result<(), String> {
        let Open { handle, mut told, .. } = self.opened().await?;
        let stopped = |_| "the copy of the database has failed".to_owned();
        let writes = handle.query(|machine, _| machine.copy.writes_under()).await;
        if writes.map_err(stopped)? == Some(token) {
            return Ok(());
        }
        let forget = |edge: &mut CopyEdge, _: &mut Actions<'_, Lending>| {
            edge.told.send_modify(|told| told.lead = None);
        };
        handle.with_edge(forget).await.map_err(stopped)?;
        handle.command(Order::Copy(Command::Lead(token))).await.map_err(stopped)?;
        let lead = told.wait_for(|told| told.lead.is_some()).await.map(|told| told.lead);
        match lead.map_err(|_| "the copy of the database has failed".to_owned())? {
            Some(Lead::Ready) => Ok(()),
            Some(Lead::Cannot(Why::NotInSync)) => {
                Err("its copy of the database may lack commits".to_owned())
            }
            _ => Err("another node goes on with the database".to_owned()),
        }
    }

    /// Waits until the file has all of it.
    pub(crate) async fn catch_up(&self) -> Result<(), String> {
        let Open { handle, jobs, .. } = self.now()?;
        let stand = handle.query(|machine, _| machine.copy.stand()).await;
        let stand = stand.map_err(|error| error.to_string())?;
        ask(&jobs, |reply| Job::CatchUp(stand, reply)).await?;
        self.fulfil(&jobs).await;
        Ok(())
    }

    /// Gives the file to a program, whose commits others follow from then on. Not before there are as many copies as each commit
    /// needs: the first would wait for them, which takes minutes where the database is large, and programs take that for a failure.
    pub(crate) async fn lend(&self, token: u64) -> Result<(), String> {
        let Open { handle, jobs, .. } = self.now()?;
        let failed = |error: Stopped| error.to_string();
        loop {
            let look = |machine: &Lending, _: &mut CopyEdge| {
                (machine.copy.writes_under(), machine.copy.ready_copies())
            };
            let (writes, ready) = handle.query(look).await.map_err(failed)?;
            if writes != Some(token) || ready >= self.which.copies {
                break;
            }
            sleep(RETRY).await;
        }
        handle.command(Order::Lend(token)).await.map_err(failed)?;
        let look = |machine: &Lending, _: &mut CopyEdge| (machine.lent, machine.copy.stand());
        let (lent, stand) = handle.query(look).await.map_err(failed)?;
        if !lent {
            return Err("another node goes on with the database".to_owned());
        }
        ask(&jobs, |reply| Job::Lend(stand, reply)).await
    }

    /// Takes it back: the program has ended, and the name is to be another's.
    pub(crate) async fn take_back(&self) {
        let Ok(Open { jobs, .. }) = self.now() else { return };
        if let Err(error) = ask(&jobs, Job::Back).await {
            debug!(%error, "a database was not taken back in order");
        }
    }

    /// A program waits for a sync of the log: returns once all copies that count have what it is about.
    pub(crate) async fn synced(&self) -> Result<(), String> {
        let Open { jobs, mut told, .. } = self.now()?;
        let txid = ask(&jobs, Job::Sync).await?;
        let deposed = |told: &Told| told.lead != Some(Lead::Ready);
        let reached = told.wait_for(|told| deposed(told) || told.durable >= txid).await;
        match reached {
            Ok(told) if !deposed(&told) => Ok(()),
            _ => Err("another node goes on with the database".to_owned()),
        }
    }

    /// Waits until the program must end, because its commits cannot be acknowledged any more; why.
    pub(crate) async fn is_lost(&self) -> String {
        let Ok(Open { mut told, .. }) = self.now() else {
            return "the copy of its database has failed".to_owned();
        };
        match told.wait_for(|told| told.lead == Some(Lead::Deposed)).await {
            Ok(_) => "another node goes on with its database".to_owned(),
            Err(_) => "the copy of its database has failed".to_owned(),
        }
    }
}

fn said(error: impl std::fmt::Display) -> String {
    error.to_string()
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work).await.map_err(said)?
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::Poll;

    use super::*;

    async fn now<T>(future: &mut (impl Future<Output = T> + Unpin)) -> Poll<T> {
        std::future::poll_fn(|cx| Poll::Ready(Pin::new(&mut *future).poll(cx))).await
    }

    /// A program that began before would write to a file that nobody copies.
    #[tokio::test]
    async fn a_database_that_is_another_zones_copy_still_is_waited_for() {
        let (app, shown) = ("shop".parse::<Name>().unwrap(), watch::Sender::default());
        let mut looks = shown.subscribe();
        let mut open = Box::pin(until_open(&mut looks, &app));
        shown.send_modify(|shown| drop(shown.insert("other".parse().unwrap(), Vec::new())));
        assert!(now(&mut open).await.is_pending());
        shown.send_modify(|shown| drop(shown.insert(app.clone(), Vec::new())));
        assert!(now(&mut open).await.is_ready());
    }
}
