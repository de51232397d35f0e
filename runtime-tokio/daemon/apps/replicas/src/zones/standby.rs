//! The standby replicas on this node. Each application has a task that works on its files, one
//! request at a time. [`StandbyFile`] decides what happens to each file.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use quorate_core::apps::definition::{Database, Definition};
use quorate_core::apps::record::encode;
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::standby::Files;
use quorate_core::apps::zone::{Followed, Gate};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::replication::Position;
use quorate_core::replication::local::{StandbyDisk, StandbyFile};
use quorate_core::supervisor::protocol::{Ownership, RequestKind, ZoneRequest, ZoneResponse};
use quorate_core::supervisor::{Output, Task};
use quorate_platform::fs;
use quorate_runtime_tokio::net::streams::Streams;
use quorate_runtime_tokio::task;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::warn;

use super::file::{OpenStandby, own_folder, remove_folder};
use super::transport::{PAGES_TIMEOUT, exchange};
use crate::databases::damage::DamageReporter;
use crate::databases::disk::DatabaseDisk;
use crate::databases::errors::{DatabaseError, Result};
use crate::databases::ownership::apply_ownership;
use crate::databases::scrub::Progress;
use crate::databases::volume::StandbyVolume;
use crate::databases::{self, NodeContext, blocking, check_path, pages, path_of, until_closed};

/// The subdirectory of an application's directory that marks its databases as standby replicas.
const DIR: &str = "zone";
/// The file that saves the last report for the next start. It may be older than the replicas, but
/// never newer.
const SAVED: &str = "followed.json";

/// The bits of a scrub's index that count within one database. The others select the database.
const INDEX_BITS: u32 = 40;

#[derive(Debug)]
enum Request {
    Task(Task, oneshot::Sender<Result<Output>>),
    Save(Followed),
    Chown(Ownership),
    Scrub(u64, oneshot::Sender<Progress>),
    Close,
}

/// Verifies the standby replicas of one application.
#[derive(Clone, Debug)]
pub struct StandbyScrubber {
    /// Weak, so that the worker ends with the node's applications.
    worker: mpsc::WeakUnboundedSender<Request>,
    pub damage: DamageReporter,
}

impl StandbyScrubber {
    /// Returns the number of bytes read, and the index at which to continue.
    pub async fn scrub(&self, index: u64) -> Progress {
        let (reply, result) = oneshot::channel();
        if let Some(worker) = self.worker.upgrade() {
            // A request that is dropped closes `result`.
            let _ = worker.send(Request::Scrub(index, reply));
        }
        result.await?
    }
}

/// The tasks of all applications that have had standby replicas.
pub struct Standbys {
    node_context: NodeContext,
    streams: Streams,
    /// The queues stay short, because the supervisor waits for a task in each round.
    workers: SortedMap<Name, mpsc::UnboundedSender<Request>>,
    scrubbers: watch::Sender<SortedMap<Name, StandbyScrubber>>,
}

impl Standbys {
    pub fn new(node_context: NodeContext, streams: Streams) -> Standbys {
        let (workers, scrubbers) = Default::default();
        Standbys { node_context, streams, workers, scrubbers }
    }

    pub fn subscribe(&self) -> watch::Receiver<SortedMap<Name, StandbyScrubber>> {
        self.scrubbers.subscribe()
    }

    /// Returns the applications whose databases are marked as standby replicas.
    pub fn marked(&self) -> BTreeSet<Name> {
        let folders = fs::read_dir(&self.node_context.folder).into_iter().flatten().flatten();
        // Releasing a replica that has no mark does no harm, unlike opening one that has.
        let may_be_marked =
            |path| fs::lookup(path).map_or(true, |it| it.is_some_and(|it| it.is_dir()));
        let standby = folders.filter(|folder| may_be_marked(folder.path().join(DIR)));
        standby.filter_map(|folder| folder.file_name().to_str()?.parse().ok()).collect()
    }

    /// Starts a task on standby replicas. Dropping the future cancels only a fetch.
    pub fn start(
        &mut self,
        app: &Name,
        task: Task,
    ) -> impl Future<Output = Result<Output>> + Send + use<> {
        let (reply, result) = oneshot::channel();
        self.send(app, Request::Task(task, reply));
        async move { result.await? }
    }

    pub fn save(&mut self, app: &Name, report: Followed) {
        self.send(app, Request::Save(report));
    }

    pub fn chown(&mut self, app: &Name, ownership: Ownership) {
        self.send(app, Request::Chown(ownership));
    }

    pub fn close(&mut self, app: &Name) {
        self.send(app, Request::Close);
    }

    fn send(&mut self, app: &Name, request: Request) {
        let worker = self.workers.entry(app.clone()).or_insert_with(|| {
            let (sender, requests) = mpsc::unbounded_channel();
            let NodeContext { damage, folder, .. } = &self.node_context;
            let damage = damage.reporter(app, &folder.join(app.as_str()).join(DIR));
            let scrubber = StandbyScrubber { worker: sender.downgrade(), damage: damage.clone() };
            self.scrubbers.send_modify(|all| drop(all.insert(app.clone(), scrubber)));

            let worker = Worker {
                damage,
                node_context: self.node_context.clone(),
                apps: folder.clone(),
                volume: None,
                app: app.clone(),
                streams: self.streams.clone(),
                files: SortedMap::new(),
                ownership: Ownership::new(),
            };
            task::spawn(worker.run(requests));
            sender
        });

        // The worker outlives its sender.
        let _ = worker.send(request);
    }
}

struct Worker {
    node_context: NodeContext,
    apps: PathBuf,
    app: Name,
    streams: Streams,
    /// The open SQLite files. Each is taken out while a thread works on it. Invariant: the image is not among them.
    files: SortedMap<Name, OpenStandby>,
    /// The replica of the volumes, with its name among the databases.
    volume: Option<(Name, StandbyVolume)>,
    damage: DamageReporter,
    /// The ownership that was last applied to the files.
    ownership: Ownership,
}

impl Worker {
    async fn run(mut self, mut requests: mpsc::UnboundedReceiver<Request>) {
        while let Some(request) = requests.recv().await {
            match request {
                Request::Task(Task::Fetch(gate, request), mut reply) => {
                    let fetched = tokio::select! {
                        fetched = self.fetch(&gate, &request) => fetched,
                        () = reply.closed() => continue,
                    };
                    let _ = reply.send(fetched.map(Output::Fetched).map_err(DatabaseError::Io));
                }
                Request::Task(task, reply) => drop(reply.send(self.perform(task).await)),
                Request::Save(report) => {
                    let file = self.marker().join(SAVED);
                    let draft = file.with_extension("tmp");
                    let save = move || {
                        fs::write(&draft, encode(&report))?;
                        Ok(fs::rename(&draft, &file)?)
                    };
                    // Without the file, the next start reports a replica of unknown age.
                    if let Err(error) = blocking(save).await {
                        warn!(app = %self.app, error = error.to_string(), "cannot save a standby replica's report");
                    }
                }
                Request::Chown(ownership) => self.chown(ownership),
                Request::Scrub(index, reply) => drop(reply.send(self.scrub(index).await)),
                Request::Close => self.close(),
            }
        }
    }

    fn close(&mut self) {
        self.files.clear();
        self.volume = None;
    }

    async fn scrub(&mut self, index: u64) -> Progress {
        let ordinal = index >> INDEX_BITS;
        let page = index & ((1 << INDEX_BITS) - 1);

        let Some(name) = self.files.keys().nth(ordinal as usize).cloned() else {
            let Some((_, volume)) = &self.volume else { return Ok((0, None)) };
            let (bytes, next) = volume.scrub(page).await?;
            return Ok((bytes, next.map(|next| index - page + next)));
        };

        let mut open = self.files.remove(&name).expect("the name is a key");
        let damage = self.damage.clone();
        let scrub = move || {
            let checked =
                if page == 0 { open.disk.check_record(&damage).map(drop) } else { Ok(()) };
            open.disk.evict(page);
            let scrubbed = open.file.scrub(&mut open.disk, page);
            let scrubbed =
                scrubbed.inspect_err(|error| damage.found(&open.disk.path, &error.to_string()));
            Ok((checked.map(|()| scrubbed.unwrap_or_default()), open))
        };

        let (scrubbed, open) = blocking(scrub).await?;
        self.files.insert(name, open);
        let (bytes, next) = scrubbed?;
        Ok((bytes, Some(next.map_or((ordinal + 1) << INDEX_BITS, |next| index - page + next))))
    }

    /// Marks the damage as repaired once every file is a replica of the primary zone's again.
    fn note_repairs(&self) {
        if self.files.values().all(|open| open.file.changes().is_some()) {
            self.damage.repaired(u64::MAX);
            // These may have been found while this zone was the primary.
            self.files.values().for_each(|open| self.damage.repaired_file(&open.disk.path));
        }
    }

    fn marker(&self) -> PathBuf {
        self.apps.join(self.app.as_str()).join(DIR)
    }

    fn states(&self) -> Files {
        let volume = self.volume.iter().map(|(name, volume)| (name.clone(), volume.state));
        self.files.iter().map(|(name, file)| (name.clone(), file.state())).chain(volume).collect()
    }

    async fn perform(&mut self, task: Task) -> Result<Output> {
        match task {
            Task::OpenStandby(definition) => {
                self.open(&definition).await?;
                let saved = fs::read(self.marker().join(SAVED)).ok();
                let saved = saved.and_then(|text| serde_json::from_slice(&text).ok());
                Ok(Output::Standby(saved, self.states()))
            }
            Task::InspectStandby | Task::VerifyStandby => {
                let reads_pages = task == Task::VerifyStandby;
                let mut files = std::mem::take(&mut self.files);
                let inspect = move || {
                    let mut open = files.values_mut();
                    open.try_for_each(|it| it.file.inspect(&mut it.disk, reads_pages))?;
                    Ok(files)
                };
                self.files = blocking(inspect).await?;
                self.note_repairs();
                if let Some((_, volume)) = &mut self.volume {
                    volume.inspect().await?;
                }
                Ok(Output::Files(self.states(), None))
            }
            Task::Apply { database, to, is_lost }
                if let Some((_, volume)) = self.volume.as_mut().filter(|it| it.0 == database) =>
            {
                let saved = volume.apply(to, is_lost).await?;
                let saved = saved.map(|path| path.display().to_string());
                saved.iter().for_each(|file| warn!(app = %self.app, %file, "the volumes have unreplicated writes: they were quarantined, and replaced by the primary zone's"));
                Ok(Output::Files(self.states(), saved))
            }
            Task::Apply { database, to, is_lost } => {
                let mut open = self.files.remove(&database).ok_or(DatabaseError::StandbyNotOpen)?;
                let apply = move || Ok((open.file.apply(&mut open.disk, to, is_lost)?, open));
                let (quarantined, open) = blocking(apply).await?;
                let quarantined = quarantined.map(|path| path.display().to_string());
                if let Some(file) = &quarantined {
                    let path = open.disk.path.display();
                    warn!(%file, "{path} has unreplicated commits, or it or its state was damaged: it was quarantined, and replaced by the primary zone's");
                }
                self.files.insert(database, open);
                Ok(Output::Files(self.states(), quarantined))
            }
            Task::ReleaseStandby(definition) => {
                self.release(&definition).await.map(|()| Output::Done)
            }
            other => unreachable!("{other:?} does not work on standby replicas"),
        }
    }

    fn disk(&self, name: &Name, database: &Database) -> DatabaseDisk {
        let path = path_of(&self.apps, &self.app, &database.path);
        DatabaseDisk::new(&self.marker().join(name.as_str()), &path)
    }

    async fn open(&mut self, definition: &Definition) -> Result<()> {
        self.close();
        self.ownership.clear();
        quorate_programs::private::create(&self.apps.join(self.app.as_str()))?;

        let mut files = SortedMap::new();
        for (name, database) in &definition.database {
            check_path(&self.apps, &path_of(&self.apps, &self.app, &database.path))?;
            let mut disk = self.disk(name, database);
            if definition.is_image(name) {
                let marker = blocking(move || disk.mark_standby().map(|()| disk.folder)).await?;
                let closed =
                    databases::Database::find(&self.node_context, Vec::new(), definition, name);
                let closed = closed.expect("the definition has this database");
                let volume = StandbyVolume::open(&closed, marker).await?;
                self.volume = Some((name.clone(), volume));
                continue;
            }

            until_closed(&own_folder(&disk)).await?;
            let damage = self.damage.clone();
            let open = move || {
                disk.check_record(&damage)?;
                Ok(OpenStandby { file: StandbyFile::open(&mut disk)?, disk })
            };
            files.insert(name.clone(), blocking(open).await?);
        }
        self.files = files;

        // An application may have no databases.
        let marker = self.marker();
        blocking(move || Ok(fs::create_dir_all(marker)?)).await
    }

    async fn release(&mut self, definition: &Definition) -> Result<()> {
        let mut files = std::mem::take(&mut self.files);
        // A replica of volumes is whole at any time.
        self.volume = None;

        for (name, database) in definition.database.iter().filter(|it| !definition.is_image(it.0)) {
            let closed = self.disk(name, database);
            let open = files.remove(name).filter(|open| open.disk.path == closed.path);
            let (file, mut disk) = open.map_or((None, closed), |it| (Some(it.file), it.disk));
            if disk.probe_standby()? {
                until_closed(&own_folder(&disk)).await?;
            }
            blocking(move || StandbyFile::release(file, &mut disk)).await?;
        }

        let marker = self.marker();
        blocking(move || Ok(remove_folder(&marker)?)).await
    }

    /// Fetches the pages in which a database differs from the primary's, and returns the position
    /// that they lead to.
    async fn fetch(&mut self, gate: &Gate, request: &ZoneRequest) -> io::Result<Position> {
        let RequestKind::Pages(database) = &request.what else {
            unreachable!("a fetch requests pages")
        };
        let connect = async || match exchange(&self.streams, gate, request).await? {
            (ZoneResponse::Pages, _, stream) => Ok(stream),
            _ => Err(io::Error::other("the primary zone did not send the database")),
        };

        if let Some((_, volume)) = self.volume.as_mut().filter(|(name, _)| name == database) {
            volume.pace().await;
            return volume.fetch(connect().await?).await.map_err(io::Error::other);
        }

        let open = self.files.get(database).ok_or_else(|| io::Error::other("it is not open"))?;
        let disk = &open.disk;
        let stream = connect().await?;
        let paths = (disk.folder.as_path(), disk.path.as_path());
        let (change, _) = pages::fetch(stream, disk.pages(), paths, PAGES_TIMEOUT, |_| {}).await?;
        Ok(change.stand.position)
    }

    /// Gives the files the owner and mode that they have on the primary, so that a program which
    /// runs as another user can open them after a promotion. Parent directories are changed only
    /// inside the application's `files` directory.
    fn chown(&mut self, ownership: Ownership) {
        let own = path_of(&self.apps, &self.app, "");
        for (database, owners) in ownership {
            let Some(open) = self.files.get(&database) else { continue };
            if self.ownership.get(&database) == Some(&owners) {
                continue;
            }
            let file = open.disk.path.as_path();
            let paths = file.ancestors().take_while(|path| *path == file || path.starts_with(&own));
            for (path, owner) in paths.zip(&owners) {
                if let Err(error) = apply_ownership(path, owner) {
                    warn!(path = %path.display(), %error, "cannot give the file the owner that it has in the primary zone");
                }
            }
            self.ownership.insert(database, owners);
        }
    }
}
