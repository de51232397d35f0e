//! The databases of applications: a copy on each node that may run the program.
//!
//! Who may go on, and when a commit is durable, is decided by [`quorate_core::replication`]; who counts stands in the
//! cluster's registry. Around the machine:
//!
//! - `host`: its records and events, on a host and log of its own, in a room behind the node's listener.
//! - `file`: the database itself, in a thread that alone touches it.
//! - `beside`: what the machine asks of the registry and of other nodes.
//! - `pages`: comparing pages with another node.
//! - `aside`: databases that differed from the others.
//! - `past`: what the database was, for who wants that back; and `restore`, which has it so.
//!
//! ```text
//! DATA/apps/NAME/database/DB/      the log of a copy, and what belongs to it
//! DATA/apps/NAME/past/DB/          what it was
//! DATA/apps/NAME/files/            where a database is whose path does not begin with `/`
//! ```

pub(crate) mod aside;
mod beside;
mod file;
mod host;
mod job;
pub(crate) mod mark;
pub(crate) mod pages;
mod past;
pub(crate) mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use quorate_core::apps::definition::{self, Definition};
use quorate_core::apps::record::{CopyReport, Key, View, encode};
use quorate_core::apps::words::Name;
use quorate_core::hash::Hash;
use quorate_core::machine::{Machine, NodeId};
use quorate_core::replication::{Command, Config, Record, Replication, Why};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::edge::Actions;
use quorate_runtime_tokio::handle::{Handle, Stopped};
use quorate_runtime_tokio::host::{Settings, Setup};
use quorate_runtime_tokio::net::TokioNet;
use quorate_runtime_tokio::rooms::Rooms;
use quorate_runtime_tokio::storage::{Storage, StorageError};
use quorate_runtime_tokio::streams::Stream;
use quorate_runtime_tokio::tls::Identity;
use tokio::net::TcpStream;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use crate::RETRY;
use crate::presence::Notes;
use beside::Copying;
use file::{Found, Keeper};
use host::{CopyCodec, CopyEdge, Lead, Lending, Order, Told};
use job::{Job, Reply};
use mark::{Mark, clear, read_mark};
use restore::Wish;

/// How often another zone has asked for pages.
static ASKED: AtomicU64 = AtomicU64::new(0);
/// What failed is opened again after so long.
const AGAIN: Duration = Duration::from_secs(1);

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
}

impl Which {
    /// Where a node says how its copy stands.
    fn report(&self, node: NodeId) -> String {
        Key::Copy(self.app.clone(), self.name.clone(), node).text()
    }
}

/// All databases of which this node has a copy.
#[derive(Debug)]
pub(crate) struct Databases {
    house: House,
    notes: Notes,
    all: BTreeMap<Name, Vec<Database>>,
    /// The same for who is asked about them.
    shown: watch::Sender<BTreeMap<Name, Vec<Database>>>,
}

/// A copy while it is open.
#[derive(Clone, Debug)]
struct Open {
    handle: Handle<CopyEdge>,
    jobs: Sender<Job>,
    told: watch::Receiver<Told>,
}

/// The copy of one database. Clones are the same one.
#[derive(Clone, Debug)]
pub struct Database {
    which: Arc<Which>,
    open: watch::Receiver<Option<Open>>,
    fit: watch::Receiver<bool>,
    /// Who else is to have a copy.
    peers: watch::Sender<BTreeSet<NodeId>>,
    /// What is to be put in its place before a program has it again.
    wish: Wish,
    past: PathBuf,
    _task: Arc<AbortOnDropHandle<()>>,
}

/// Asks the thread that has the file.
async fn ask<T>(jobs: &Sender<Job>, job: impl FnOnce(Reply<T>) -> Job) -> Result<T, String> {
    let (give, take) = oneshot::channel();
    let gone = "the copy of the database has failed: `quorate app status` says why";
    jobs.send(job(give)).map_err(|_| gone.to_owned())?;
    take.await.unwrap_or_else(|_| Err(gone.to_owned()))
}

impl Databases {
    pub(crate) fn new(house: House, notes: Notes) -> Databases {
        Databases { house, notes, all: BTreeMap::new(), shown: watch::Sender::default() }
    }

    /// All that there are, now and later.
    pub(crate) fn shown(&self) -> watch::Receiver<BTreeMap<Name, Vec<Database>>> {
        self.shown.subscribe()
    }

    /// Whether this node has those of an application open.
    pub(crate) fn has(&self, app: &Name) -> bool {
        self.all.contains_key(app)
    }

    /// Has copies of those databases whose programs may run here, unless they are `held` by another zone.
    pub(crate) fn align(&mut self, view: &View, held: impl Fn(&Name) -> bool) {
        let me = self.house.node.id();
        let mut wanted = BTreeMap::new();
        let is_at_work = |name: &Name| view.reports(name).any(|(_, report)| report.is_at_work());
        for (name, app) in view.apps().filter(|(_, app)| !app.definition.database.is_empty()) {
            let table: BTreeSet<NodeId> = view.table(name).iter().map(|id| id.0).collect();
            // Who counts stays until it is counted out.
            let counts = |database: &Database| *database.fit.borrow();
            let has = self.all.get(name).is_some_and(|all| all.iter().any(counts));
            // A program that ends may commit until it has.
            let is_ours = app.has_copies() || is_at_work(name);
            if is_ours && !held(name) && (table.contains(&me) || has) {
                wanted.insert(name.clone(), (&app.definition, table));
            }
        }
        let is_gone = |name: &Name| {
            !wanted.contains_key(name) && (view.app(name).is_some() || !is_at_work(name))
        };
        let gone: Vec<Database> =
            self.all.extract_if(.., |name, _| is_gone(name)).flat_map(|(_, all)| all).collect();
        let mut changed = !gone.is_empty();
        for database in gone {
            self.notes.set(database.which.report(me), None);
        }
        for (name, (definition, table)) in wanted {
            let which = |(of, database): (&Name, &definition::Database)| Which {
                app: name.clone(),
                name: of.clone(),
                path: path_of(&self.house.folder, &name, &database.path),
                copies: database.copies as usize,
                keep: Duration::from_millis(database.keep.0),
            };
            let which: Vec<Which> = definition.database.iter().map(which).collect();
            let known = self.all.get(&name);
            if known.is_none_or(|all| !all.iter().map(|it| &*it.which).eq(&which)) {
                changed = true;
                // It is closed before it is opened otherwise.
                self.shown.send_modify(|shown| drop(shown.remove(&name)));
                self.all.remove(&name);
                let begin = |which| Database::begin(self.house.clone(), which, self.notes.clone());
                self.all.insert(name.clone(), which.into_iter().map(begin).collect());
            }
            for database in &self.all[&name] {
                database.peers.send_if_modified(|peers| {
                    let changed = *peers != table;
                    peers.clone_from(&table);
                    changed
                });
            }
        }
        if changed {
            self.shown.send_replace(self.all.clone());
        }
    }

    /// Those of an application, in the order of their names.
    pub(crate) fn of(&self, app: &Name) -> Vec<Database> {
        self.all.get(app).cloned().unwrap_or_default()
    }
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
    fn begin(house: House, which: Which, notes: Notes) -> Database {
        let (open, opened) = watch::channel(None);
        let (fits, fit) = watch::channel(false);
        let (peers, table) = watch::channel(BTreeSet::new());
        let (past, which) = (past::folder(&house, &which), Arc::new(which));
        let keep = keep(house, Arc::clone(&which), (open, fits, notes), table);
        let task = Arc::new(AbortOnDropHandle::new(tokio::spawn(keep)));
        Database { which, open: opened, fit, peers, wish: Wish::default(), past, _task: task }
    }

    /// The database's file.
    pub(crate) fn path(&self) -> &Path {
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

    fn now(&self) -> Result<Open, String> {
        let open = self.open.borrow().clone();
        open.ok_or_else(|| format!("{} has no copy here that is sound", self.path().display()))
    }

    /// The number of its last change and the checksum of its pages, if it has every commit that a program was told of.
    pub(crate) async fn stands(&self) -> Option<(u64, u64)> {
        let Open { handle, .. } = self.now().ok().filter(|_| *self.fit.borrow())?;
        let position = handle.query(|machine, _| machine.copy.stand().position).await.ok()?;
        (position.txid > 0).then_some((position.txid, position.checksum))
    }

    /// Sends another zone what its pages lack.
    pub(crate) async fn send_pages(&self, stream: Stream) -> io::Result<()> {
        let Open { jobs, .. } = self.now().map_err(io::Error::other)?;
        // Several may ask at once.
        let number = ASKED.fetch_add(1, Ordering::Relaxed);
        let kept = aside::with(&self.past, &format!(".sent-{number}"));
        if let Some(above) = kept.parent() {
            std::fs::create_dir_all(above)?;
        }
        let now = ask(&jobs, Job::Sums).await.map_err(io::Error::other)?;
        pages::serve(stream, &jobs, (kept, self.path()), Some(now)).await
    }

    /// Closes the database to whoever wrote to it before, and gets all that others have. Holding the name under `token`.
    pub(crate) async fn lead(&self, token: u64) -> Result<(), String> {
        let Open { handle, mut told, .. } = self.now()?;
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

/// Keeps a copy, and opens it anew when it fails.
async fn keep(
    house: House,
    which: Arc<Which>,
    (open, fits, notes): (watch::Sender<Option<Open>>, watch::Sender<bool>, Notes),
    table: watch::Receiver<BTreeSet<NodeId>>,
) {
    let mut last = String::new();
    loop {
        let result = serve(&house, &which, (&open, &fits, &notes), table.clone(), &last).await;
        open.send_replace(None);
        fits.send_replace(false);
        let why = result.expect_err("it ends with a failure alone");
        if why != last {
            warn!(app = %which.app, database = %which.name, why, "a copy of a database has failed");
            last.clone_from(&why);
        }
        let why = format!(
            "{why}. This copy takes no commit until that is mended, as by making room on a full disk; it is tried again by itself"
        );
        let report = CopyReport { why, ..CopyReport::default() };
        notes.set(which.report(house.node.id()), Some(encode(&report)));
        sleep(AGAIN).await;
    }
}

/// Opens a copy's log, once nobody of this process has it any more; no other process does, for the node's own log is one.
async fn storage(folder: &Path) -> Result<Storage, StorageError> {
    loop {
        match Storage::open(folder) {
            Err(StorageError::Locked { .. }) => sleep(RETRY).await,
            opened => return opened,
        }
    }
}

/// Waits until nobody of this process has the log in this folder any more.
pub(crate) async fn until_closed(folder: &Path) -> Result<(), String> {
    if folder.is_dir() {
        drop(storage(folder).await.map_err(said)?);
    }
    Ok(())
}

fn said(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// What is noted of a copy beside its log.
async fn noted(folder: &Path, copies: usize) -> Result<(Replication, Option<Mark>), String> {
    // One that was given up a moment ago may still be closing.
    drop(storage(folder).await.map_err(said)?);
    let promised = clear(folder).map_err(said)?;
    let mark = read_mark(folder).map_err(said)?;
    let mut copy = Replication::new(Config { copies, ..Config::default() });
    if let Some(promised) = promised {
        copy.restore(Record::Promised(promised));
        // Unless the log says that it has got all of another copy since.
        copy.restore(Record::Lost);
    }
    Ok((copy, mark))
}

async fn serve(
    house: &House,
    which: &Which,
    (open, fits, notes): (&watch::Sender<Option<Open>>, &watch::Sender<bool>, &Notes),
    table: watch::Receiver<BTreeSet<NodeId>>,
    failed: &str,
) -> Result<(), String> {
    let folder = house.folder.join(which.app.as_str()).join("database").join(which.name.as_str());
    std::fs::create_dir_all(&folder).map_err(said)?;
    if which.path.is_symlink() {
        // SQLite's log would be beside what it leads to.
        return Err(format!("{} is a link: name the file itself", which.path.display()));
    }
    let (copy, mark) = noted(&folder, which.copies).await?;
    let (jobs, todo) = channel();
    let edge = CopyEdge::new(jobs.clone(), mark.map_or(0, |mark| mark.applied));
    let (told, waiting) = (edge.told.subscribe(), Arc::clone(&edge.waiting));
    let mut overrun = told.clone();
    let room = Hash::of(format!("{}/{}", which.app, which.name).as_bytes()).to_string();
    let room = format!("db-{}", &room[..32]);
    let setup = Setup {
        machine: Lending { copy, lent: mark.is_none() },
        edge,
        net: TokioNet,
        rooms: house.rooms.clone(),
        codec: CopyCodec,
        identity: house.identity.clone(),
        storage: storage(&folder).await.map_err(said)?,
        journal: None,
        settings: Settings { room: Some(room.clone()), ..Settings::default() },
    };
    let mut running = quorate_runtime_tokio::host::start(setup).await.map_err(said)?;
    let handle = running.handle();
    let (found, file) = watch::channel(Found::default());
    let keeper = Keeper {
        path: which.path.clone(),
        folder: folder.clone(),
        handle: handle.clone(),
        runtime: tokio::runtime::Handle::current(),
        waiting,
        found: found.clone(),
        copies: which.copies,
    };
    let (end, ended) = oneshot::channel();
    let thread = std::thread::Builder::new().name("database".to_owned());
    thread.spawn(move || drop(end.send(keeper.run(mark, &todo)))).map_err(said)?;
    let now = Open { handle: handle.clone(), jobs: jobs.clone(), told: told.clone() };
    open.send_replace(Some(now));
    let cluster = house.node.cluster();
    let (entry, known) = watch::channel(None);
    let copy = Copying {
        house,
        which,
        room: &room,
        folder: &folder,
        handle: &handle,
        jobs: &jobs,
        found: &found,
        failed,
    };
    let result = tokio::select! {
        ended = ended => ended.unwrap_or_else(|_| Err("its thread has ended early".to_owned())),
        stopped = running.stopped() => stopped.map_err(said),
        Ok(_) = overrun.wait_for(|told| told.overrun) => {
            Err("the disk does not take changes as fast as they come".to_owned())
        }
        () = copy.follow(&cluster, &entry) => Ok(()),
        () = copy.write(told.clone(), &cluster) => Ok(()),
        () = copy.fetch(told.clone()) => Ok(()),
        () = copy.serve_pages() => Ok(()),
        () = copy.meet(table, known.clone()) => Ok(()),
        () = copy.remember(file.clone()) => Ok(()),
        () = copy.report(&known, &file, notes) => Ok(()),
        () = copy.judge(known.clone(), file.clone(), fits) => Ok(()),
    };
    result.and(Err("its host has stopped".to_owned()))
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
