//! Reconciles the secondary stores' directories and members with the declarations in the main
//! store.

mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_mesh::ticket::{MAX_TICKET_CONTACTS, Ticket};
use quorate_node::secondary::members::{Action, Mesh, Reconciler};
use quorate_node::secondary::{Opening, is_kept};
use quorate_node::{Contact, Node as Machine};
use quorate_store::hash::Hash;
use quorate_store::invitation::Invitation;
use quorate_store::membership::State;
use quorate_store::store::Change;
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, info, info_span, warn};

use super::declared::{self, Declared};
use super::{CLOSED_FILE, DIR, Host, Opened, StoreStatus, StoresError, directory};
use crate::clock::Clock;
use crate::disk::files;
use crate::disk::open_files;
use crate::host::wall;
use crate::net::shared_listener::{self, Rooms};
use crate::net::{Net, TokioNet};
use crate::node::data_dir::{
    DataDir, DataDirError, awaits_rebuild, outdate_copies, secondary, trust_once_whole,
};
use crate::node::mirrored::endpoint_of;
use crate::node::read::THEFTS;
use crate::node::{Node, NodeError, RunningNode, SharedListener};
use crate::task;

/// Interval between checks for changes to the main store. Each check is a single query to the
/// node's task.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before retrying a store that failed to open.
const OPEN_RETRY: Duration = Duration::from_secs(10);
/// Interval at which the members of all stores are checked although the main store is unchanged.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for writing an invitation or a removal. After a timeout, the write is retried later.
const WRITTEN_WITHIN: Duration = Duration::from_secs(2);
/// Number of stores closed concurrently, since each waits for the disk.
const CLOSE_CONCURRENCY: usize = 16;
const ARCHIVED: &str = "this store is archived";
const REMOVED: &str = "this node was removed from the mesh";

/// A store that is open.
#[derive(Debug)]
struct OpenStore {
    opened: Opened,
    running: RunningNode,
    members: Reconciler,
    /// Whether the store's membership matches that of the main store.
    reconciled: bool,
    /// Its log was on the disk and trusted, so an entry missing from it proves a rollback.
    unsuspected: bool,
}

#[derive(Debug)]
pub(super) struct StoreReconciler {
    node: Node,
    rooms: Rooms<<TokioNet as Net>::Stream>,
    /// The node's data directory.
    home: PathBuf,
    /// The directory of all secondary stores.
    dir: PathBuf,
    open: SortedMap<Hash, OpenStore>,
    opened_tx: watch::Sender<BTreeMap<String, Opened>>,
    kept: watch::Sender<Vec<StoreStatus>>,
    /// The stores that this node may have written to.
    known: BTreeSet<String>,
    /// The data directory was restored, and `known` may be incomplete.
    restored: bool,
    /// Whether no rollback has been handled since startup.
    main_unsuspected: bool,
    /// Stores that stopped on an error: when, and the error.
    stopped: SortedMap<Hash, (Instant, String)>,
    mesh: Arc<Mesh>,
    /// The main store's count of applied entries at the last read, and the digest of its
    /// declarations.
    read: Option<(u64, Hash)>,
    declared: Vec<Declared>,
    /// Stores that failed to open: the time of the attempt, and the error.
    failed: SortedMap<Hash, (Instant, String)>,
    ends: declared::Ends,
    clock: Clock,
    rechecked: Instant,
}

/// Closes a store. Returns the error on which it stopped, if any.
async fn close_store(OpenStore { opened, running, .. }: OpenStore) -> Option<String> {
    let error = running.stop().await.err();
    if let Some(error) = &error {
        warn!(data = %opened.data.display(), %error, "a store did not close cleanly");
    }
    outdate_copies(&opened.data);
    error.map(|error| error.to_string())
}

/// Runs `work` for the directory at `path` on a blocking thread.
async fn blocking<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> Result<T, DataDirError> + Send + 'static,
) -> Result<T, StoresError> {
    match spawn_blocking(work).await {
        Ok(done) => Ok(done?),
        Err(error) => {
            Err(StoresError::Io { path: path.to_owned(), error: io::Error::other(error) })
        }
    }
}

/// Reconciles the stores with their declarations until `stop` is cancelled.
pub(super) async fn follow(
    node: Node,
    reconciler: Arc<Mutex<StoreReconciler>>,
    stop: CancellationToken,
) {
    while !node.has_stopped() {
        let slept = stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await;
        if slept.is_none() {
            return;
        }
        let mut reconciler = reconciler.lock().await;
        if stop.run_until_cancelled(reconciler.reconcile()).await.is_none() {
            return;
        }
    }
}

impl StoreReconciler {
    pub(super) fn new(
        host: Host<'_>,
        opened_tx: watch::Sender<BTreeMap<String, Opened>>,
    ) -> Result<StoreReconciler, StoresError> {
        let Host { node, data, rooms } = host;
        let (known, is_complete) = recovery::known_stores(data)?;
        Ok(StoreReconciler {
            restored: secondary::is_restored(data)? || node.was_suspect() || !is_complete,
            node,
            rooms,
            home: data.to_owned(),
            dir: data.join(DIR),
            open: SortedMap::new(),
            opened_tx,
            kept: watch::Sender::new(Vec::new()),
            known,
            main_unsuspected: true,
            stopped: SortedMap::new(),
            mesh: Arc::default(),
            read: None,
            declared: Vec::new(),
            failed: SortedMap::new(),
            ends: SortedMap::new(),
            clock: Clock::start(),
            rechecked: Instant::now(),
        })
    }

    /// Subscribes to the status of the stores that should be open.
    pub(super) fn kept(&self) -> watch::Receiver<Vec<StoreStatus>> {
        self.kept.subscribe()
    }

    /// Runs one reconciliation: opens and closes stores, and admits and expels members, to match
    /// the main store. Failures are logged and retried.
    pub(super) async fn reconcile(&mut self) {
        // Check this before reading the declarations, so that they are complete if it is true.
        let recovered = self.has_recovered().await.unwrap_or(false);
        let moved = match self.read_main_store().await {
            Ok(moved) => moved,
            Err(error) => return warn!(%error, "cannot read the store declarations"),
        };
        if recovered && let Err(error) = self.end_restore() {
            warn!(%error, "cannot record which stores this node has");
        }
        if let Err(error) = self.propagate_rollback().await {
            warn!(%error, "cannot mark all stores as rolled back");
        }
        // A store's own members change too, as when a fork is found, and may then need an approval.
        if self.rechecked.elapsed() >= RECHECK_INTERVAL {
            self.rechecked = Instant::now();
            let may_owe =
                self.mesh.has_rotated_keys() || self.mesh.mirror_contacts().next().is_some();
            self.open.values_mut().for_each(|open| open.reconciled &= !may_owe);
        }
        let me = self.node.id();
        let belongs = self.mesh.own_state != Some(State::Removed);
        let wanted =
            |store: &&Declared| is_kept(self.mesh.own_state, store.archived, store.is_for(&me));
        let lacks = |open: &SortedMap<Hash, OpenStore>, store: &Declared| {
            let open = open.get(&store.founding.store());
            open.is_none_or(|open| !open.reconciled || open.opened.node.has_stopped())
        };
        let wanted: Vec<Declared> = self.declared.iter().filter(wanted).cloned().collect();
        if !moved && !wanted.iter().any(|store| lacks(&self.open, store)) {
            return;
        }
        for store in self.declared.iter().filter(|store| store.archived || !belongs) {
            let why = if store.archived { ARCHIVED } else { REMOVED };
            if let Err(error) = self.mark_closed(&store.founding.store(), why) {
                warn!(store = store.name, %error, "cannot record that a store no longer accepts writes");
            }
        }
        let ids: SortedSet<Hash> = wanted.iter().map(|store| store.founding.store()).collect();
        let stays =
            |store: &Hash, open: &OpenStore| ids.contains(store) && !open.opened.node.has_stopped();
        let over = self.open.iter().filter(|(store, open)| !stays(store, open));
        for store in over.map(|(store, _)| *store).collect::<Vec<Hash>>() {
            self.close(&store).await;
        }
        for declared in &wanted {
            let store = declared.founding.store();
            let is_backing_off = |(at, _): &(Instant, String)| at.elapsed() < OPEN_RETRY;
            if !self.open.contains_key(&store)
                && !self.failed.get(&store).is_some_and(is_backing_off)
            {
                self.failed.remove(&store);
                if let Err(error) = self.open_store(declared).await {
                    warn!(store = declared.name, %error, "cannot open a store; will retry");
                    self.failed.insert(store, (Instant::now(), error.to_string()));
                }
            }
        }
        self.link_names();
        self.publish(&wanted);
        for declared in &wanted {
            if let Err(error) = self.reconcile_members(&declared.founding.store(), declared).await {
                warn!(store = declared.name, %error, "cannot reconcile a store's members; will retry");
            }
        }
    }

    /// Creates and declares a store. The directory is created first, so a creator that does not
    /// find it knows that it was lost. The store is encrypted if the main store is.
    pub(super) async fn make(&mut self, declared: &Declared) -> Result<Node, StoresError> {
        let (keys, path) = (self.node.unlocked(), directory(&self.home, declared));
        self.check_open_files()?;
        let sealing = self.node.sealing().await?;
        let at = path.clone();
        let data = blocking(&path, move || DataDir::create_secondary(&at, keys)).await?;
        if let Err(error) = declared::declare(&self.node, declared).await {
            if matches!(
                error,
                NodeError::Write(_) | NodeError::Full { .. } | NodeError::DiskFull { .. }
            ) {
                // Nothing was declared. An empty directory that remains does no harm.
                drop(data);
                let _ = fs::remove_dir_all(&path);
            }
            return Err(error.into());
        }
        self.remember(declared)?;
        let node = self.start_node(declared, data, Opening::Found).await?;
        // This precedes the invitations, so no other member can write before it.
        if let Some(sealing) = sealing {
            node.write(vec![Change::Seal { newcomers: sealing.newcomers }]).await?;
        }
        self.reconcile().await;
        Ok(node)
    }

    pub(super) async fn reopen(&mut self, dir: &Path) {
        let open = self.open.iter().find(|(_, open)| open.opened.data == dir);
        if let Some(store) = open.map(|(store, _)| *store) {
            self.close(&store).await;
            self.reconcile().await;
        }
    }

    pub(super) async fn close_all(&mut self) {
        let mut closing = JoinSet::new();
        for open in std::mem::take(&mut self.open).into_values() {
            if closing.len() >= CLOSE_CONCURRENCY {
                closing.join_next().await;
            }
            closing.spawn(task::boxed(close_store(open)));
        }
        while closing.join_next().await.is_some() {}
        self.opened_tx.send_replace(BTreeMap::new());
        self.kept.send_replace(Vec::new());
    }

    /// Reads the declarations and membership from the main store. Returns whether they have
    /// changed.
    async fn read_main_store(&mut self) -> Result<bool, NodeError> {
        let (before, alone) = (self.read, self.declared.is_empty());
        let read_state = move |machine: &Machine| {
            // Entries that are decrypted later change the declarations without being applied again.
            let read = machine.store().map(|store| (store.applied(), declared::digest(store)));
            if alone && before.is_some() && read == before {
                return None;
            }
            Some((Mesh::of(machine), read))
        };
        let Some((mesh, read)) = self.node.query(read_state).await? else { return Ok(false) };
        let is_changed = read.map(|read| read.1) != before.map(|before| before.1);
        if is_changed {
            self.declared = declared::all(&self.node).await?;
            self.ends = declared::ends(&self.node).await?;
        }
        self.read = read;
        let moved = is_changed || mesh != *self.mesh;
        if moved {
            self.mesh = Arc::new(mesh);
            self.open.values_mut().for_each(|open| open.reconciled = false);
        }
        Ok(moved)
    }

    /// Publishes the state of the `wanted` stores.
    fn publish(&self, wanted: &[Declared]) {
        let status_of = |declared: &Declared| {
            let store = declared.founding.store();
            let opened = match self.open.get(&store) {
                Some(open) => Ok(open.opened.clone()),
                None => Err(self
                    .failed
                    .get(&store)
                    .expect("a store that is not open has a recorded failure")
                    .1
                    .clone()),
            };
            StoreStatus {
                declared: declared.clone(),
                opened,
                stopped: self.stopped.get(&store).cloned(),
            }
        };
        self.kept.send_replace(wanted.iter().map(status_of).collect());
    }

    /// Records in a store's directory, if it exists, why the store no longer accepts writes. No
    /// running node keeps it open, so offline readers need this file.
    fn mark_closed(&self, store: &Hash, why: &str) -> io::Result<()> {
        let store_dir = self.dir.join(format!(".{store}"));
        let file = store_dir.join(CLOSED_FILE);
        if !store_dir.exists() || file.exists() {
            return Ok(());
        }
        files::replace(&file, |_| Ok(why.as_bytes().to_vec()))
    }

    /// Returns the other members' addresses for a store's endpoint.
    fn contacts(&self, declared: &Declared) -> Vec<Contact> {
        let store = declared.founding.store();
        let contacts = self.mesh.contacts(declared).map(|contact| at_endpoint(contact, &store));
        contacts.collect()
    }

    fn check_open_files(&self) -> Result<(), StoresError> {
        if open_files::are_scarce() {
            let error = io::Error::other("this process is close to its limit on open files");
            return Err(StoresError::Io { path: self.dir.clone(), error });
        }
        Ok(())
    }

    async fn open_store(&mut self, declared: &Declared) -> Result<Node, StoresError> {
        self.check_open_files()?;
        let path = directory(&self.home, declared).join(CLOSED_FILE);
        files::remove(&path).map_err(|error| StoresError::Io { path, error })?;
        let mut may_retry = true;
        loop {
            let (data, opening) = self.open_directory(declared).await?;
            let started = self.start_node(declared, data, opening).await;
            // Replay finds damage that opening the log does not.
            let is_damaged = started.is_err() && awaits_rebuild(&directory(&self.home, declared));
            if !(is_damaged && std::mem::take(&mut may_retry)) {
                return started;
            }
        }
    }

    /// Starts the node of a store.
    async fn start_node(
        &mut self,
        declared: &Declared,
        opened: DataDir,
        opening: Opening,
    ) -> Result<Node, StoresError> {
        let (founding, store) = (declared.founding, declared.founding.store());
        let (store_dir, contacts) = (directory(&self.home, declared), self.contacts(declared));
        let unsuspected = !opened.suspect && opened.storage.next_position() > 0;
        let listener = self.node.addresses();
        let (rooms, keep_history) = (self.rooms.clone(), self.node.keeps_history());
        let retention = self.node.blob_retention();
        let (name, capacity) = (endpoint_of(&store), self.node.capacity());
        let room = SharedListener {
            rooms,
            name,
            listener,
            keep_history,
            blob_retention: retention,
            capacity,
            keys: self.node.shared_keys(),
        };
        // Use a root span, because the store outlives the request that opens it.
        let span = info_span!(parent: None, "store", store = declared.name);
        let (node, running) = Node::start_in(room, opened).instrument(span).await?;
        let store_id = node.query(|machine| machine.store().map(|store| store.id())).await;
        if store_id.map_err(NodeError::from)? != Some(store) {
            let invitation = Invitation::default();
            // A ticket without contacts indicates to the store's creator that there are no peers to
            // wait for.
            let max_contacts = if opening == Opening::Found { 0 } else { MAX_TICKET_CONTACTS };
            let mirrors = self.mesh.mirror_contacts().map(|mirror| at_endpoint(mirror, &store));
            let contacts = contacts.iter().cloned().chain(mirrors).take(max_contacts).collect();
            node.join(Ticket { founding, contacts, invitation }).await?;
        }
        node.connect_to(contacts).await?;
        if let Some(ttl) = self.node.provider_ttl() {
            node.set_provider_ttl(ttl).await?;
        }
        task::spawn(trust_once_whole(node.clone(), store_dir.clone()));
        info!(store = declared.name, "opened a store");
        let opened = Opened { node: node.clone(), data: store_dir };
        let members = Reconciler::default();
        let open = OpenStore { opened, running, members, reconciled: false, unsuspected };
        self.open.insert(store, open);
        Ok(node)
    }

    async fn close(&mut self, store: &Hash) {
        if let Some(open) = self.open.remove(store)
            && let Some(error) = close_store(open).await
        {
            self.stopped.insert(*store, (Instant::now(), error));
        }
    }

    /// Takes the next steps towards making a store's members match those of the mesh.
    async fn reconcile_members(
        &mut self,
        store: &Hash,
        declared: &Declared,
    ) -> Result<(), NodeError> {
        let contacts = self.contacts(declared);
        let Some(open) = self.open.get_mut(store).filter(|open| !open.reconciled) else {
            return Ok(());
        };
        let node = &open.opened.node;
        node.connect_to(contacts).await?;
        let ends = self.ends.get(&store.to_string()).cloned().unwrap_or_default();
        let (mut members, now) = (open.members.clone(), self.clock.now());
        members.set_thefts(self.ends.get(THEFTS).cloned().unwrap_or_default());
        let (mesh, declared) = (Arc::clone(&self.mesh), declared.clone());
        let poll = move |machine: &Machine| {
            (members.poll(now, machine, (&mesh, &declared), &ends), members)
        };
        let actions;
        (actions, open.members) = node.query(poll).await?;
        open.reconciled = actions.is_none();
        for action in actions.into_iter().flatten() {
            match action {
                Action::Command(command) => node.command(command).await?,
                Action::Invite(changes) => attempt("invite a member", node.write(changes)).await,
                Action::MeetMirror(main) => {
                    node.connect_to(vec![at_endpoint(&main, store)]).await?;
                }
                Action::RemoveMirror(mirror) => {
                    let removed = node.write(vec![Change::Remove { node: mirror }]);
                    attempt("remove a mirror", removed).await;
                }
                Action::Approve { invite, replaces, source } => {
                    let Some(chain) = self.node.key_chain_at(source).await? else { continue };
                    let invitation = invite.map(|node| Change::Invite { node });
                    let changes =
                        invitation.into_iter().chain([Change::NewKey { replaces, chain }]);
                    attempt("approve a key", node.write(changes.collect())).await;
                }
                Action::RecordEnd { member, height } => {
                    let recorded = declared::end(&self.node, store, member, height);
                    attempt("record a member's last write", recorded).await;
                }
            }
        }
        Ok(())
    }

    /// Records durably that this node may have written to a store.
    fn remember(&mut self, declared: &Declared) -> Result<(), StoresError> {
        let id = declared.founding.store().to_string();
        if !self.known.contains(&id) {
            let mut known = self.known.clone();
            known.insert(id);
            recovery::save_known_stores(&self.home, &known)?;
            self.known = known;
        }
        Ok(())
    }

    /// Links each store's name to its directory, and publishes the set of open stores.
    fn link_names(&self) {
        let links = self.declared.iter().map(|declared| {
            let store = declared.founding.store();
            (&declared.name, store, PathBuf::from(format!(".{store}")))
        });
        let links = links.filter(|(_, _, target)| self.dir.join(target).exists());
        let mut open = BTreeMap::new();
        for (name, store, target) in links {
            if let Err(error) = link(&self.dir.join(name), &target) {
                warn!(store = name, %error, "cannot link a store's name to its directory");
            }
            open.extend(self.open.get(&store).map(|it| (name.clone(), it.opened.clone())));
        }
        self.remove_stale_links();
        let same = |published: &BTreeMap<String, Opened>| {
            published.keys().eq(open.keys())
                && published.values().zip(open.values()).all(|(one, other)| {
                    // A stopped node means that the store has been reopened with a new handle.
                    one.data == other.data && !one.node.has_stopped()
                })
        };
        let same = same(&self.opened_tx.borrow());
        if !same {
            self.opened_tx.send_replace(open);
        }
    }

    /// Removes the links whose names no longer belong to a store.
    fn remove_stale_links(&self) {
        let Ok(inside) = fs::read_dir(&self.dir) else { return };
        for path in inside.flatten().map(|entry| entry.path()).filter(|path| path.is_symlink()) {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if !self.declared.iter().any(|store| store.name == name) {
                let _ = files::remove(&path);
            }
        }
    }
}

/// Makes `name` a symlink to `target`.
fn link(name: &Path, target: &Path) -> io::Result<()> {
    if fs::read_link(name).is_ok_and(|leads| leads == target) {
        return Ok(());
    }
    if fs::symlink_metadata(name).is_ok_and(|found| found.is_dir()) {
        // The result of a copy that followed links, such as `scp -r`. Commands would read it
        // instead of the store.
        let moved_to = name.with_file_name(format!("{}.copy-{}", target.display(), wall().0));
        fs::rename(name, &moved_to)?;
        warn!(aside = %moved_to.display(), "found a directory in place of a store's link, and renamed it");
    }
    files::remove(name)?;
    symlink(target, name)
}

/// Returns the address of `store` at the node whose main store is at `main`.
fn at_endpoint(main: &Contact, store: &Hash) -> Contact {
    let (listener, _) = shared_listener::split(&main.address);
    Contact { node: main.node, address: format!("{listener}/{}", endpoint_of(store)) }
}

/// Makes a change to a store's members. The next reconciliation repeats one that fails.
async fn attempt<T, E: std::fmt::Display>(what: &str, write: impl Future<Output = Result<T, E>>) {
    match timeout(WRITTEN_WITHIN, write).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => warn!(%error, "cannot {what} in a secondary store; retrying"),
        Err(_) => warn!("cannot {what} in a secondary store in time; retrying"),
    }
}
