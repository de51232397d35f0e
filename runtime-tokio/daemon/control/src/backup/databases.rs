//! Database snapshots for a backup, from this node or from any other that has an in-sync replica.
//!
//! Between nodes the request is one line of JSON. The reply is one line, followed by the file.

use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_app_host::Damage;
use quorate_app_host::registry::Registry;
use quorate_app_host::{Baseline, find_corruption};
use quorate_backup::{Contents, FileOwner};
use quorate_core::apps::data::replicas::Replicas;
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::procedures::backup::parts::{Copied, Export, Message, Offer, Source};
use quorate_runtime_tokio::net::streams::Stream;
use quorate_runtime_tokio::task;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{debug, info};

use super::support::{PIECE_BYTES, backups, blocking, send_bytes};
use crate::backup_state::TEMPORARY;
use crate::handles::{NodeHandles, Replies};
use crate::lines;
use crate::protocol::backup::{ExportReply, MissingDoc, NoteDoc, PartEndDoc, PartStartDoc};
use crate::protocol::{Code, Failure};

const ROOM: &str = "database-snapshot";
/// Maximum number of snapshots served concurrently. Further requests wait.
const MAX_SERVING: usize = 4;
/// Timeout for taking a database snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(1_800);
/// Maximum time a snapshot transfer may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Time in which a small file that was closed without an fsync reaches the file archive.
const CAPTURE_DELAY: Duration = Duration::from_millis(1_200);

#[derive(Debug, Serialize, Deserialize)]
struct Header {
    bytes: u64,
    owners: Vec<FileOwner>,
    /// What SQLite's integrity check found, if the database is corrupt.
    #[serde(default)]
    corruption: Option<String>,
    #[serde(skip)]
    baseline: Option<Baseline>,
}

/// Exports the databases of all applications in `view`.
pub(super) async fn export(
    handles: &NodeHandles,
    view: &View,
    replies: &Replies<ExportReply>,
) -> Result<(), Failure> {
    let unread: Vec<Name> = view.unread().cloned().collect();
    for name in unread {
        let what =
            format!("the databases of `{name}`, which a newer version defined: upgrade this node");
        replies.send(MissingDoc { what }).await?;
    }
    let apps: Vec<_> = view.apps().collect();
    if apps.iter().any(|(_, record)| record.runs() && !record.definition.files.is_empty()) {
        tokio::time::sleep(CAPTURE_DELAY).await;
    }
    for (app, record) in apps {
        if record.zone.as_ref().is_some_and(|zone| !zone.owns()) {
            let text = format!("`{app}` belongs to another zone: back it up there");
            replies.send(NoteDoc { text }).await?;
            continue;
        }
        if let Some(text) = warning_about_files(view, app, record.definition.archive()) {
            replies.send(NoteDoc { text }).await?;
        }
        for name in record.definition.copy_order().collect::<Vec<_>>() {
            let export = DatabaseExport { handles, app, name, replies };
            export.source(view).copy_or_report(&export).await?;
        }
    }
    Ok(())
}

/// Returns why a file may be missing from the archive, for example because it is unreadable.
fn warning_about_files(view: &View, app: &Name, archive: Option<&Name>) -> Option<String> {
    let replicas = Replicas::of(view, app, archive?);
    if view.app(app)?.stopped {
        return Some(format!(
            "`{app}` is stopped, so the backup lacks any change that was made to its `files` since"
        ));
    }
    let why = &replicas.report(replicas.primary()?)?.why.replace('\n', "; ");
    (!why.is_empty()).then(|| format!("the backup has only the replicated files of `{app}`: {why}"))
}

/// Exports a database from the first replica that delivers it.
pub(super) async fn from_any_replica(
    handles: &NodeHandles,
    view: &View,
    (app, name): (&Name, &Name),
    replies: &Replies<ExportReply>,
) -> Result<Copied<Baseline>, Failure> {
    let export = DatabaseExport { handles, app, name, replies };
    export.source(view).copy_from_any(&export).await
}

struct DatabaseExport<'a> {
    handles: &'a NodeHandles,
    app: &'a Name,
    name: &'a Name,
    replies: &'a Replies<ExportReply>,
}

enum Transfer {
    Local(Arc<File>),
    Remote(BufReader<Stream>),
}

impl DatabaseExport<'_> {
    fn source(&self, view: &View) -> Source<'_> {
        let replicas = Replicas::of(view, self.app, self.name);
        Source {
            app: self.app,
            name: self.name,
            nodes: replicas.backup_sources(self.handles.node.id()),
            has_primary: replicas.primary().is_some(),
            has_run: view.synced(self.app, self.name).is_some(),
        }
    }

    async fn request(&self, node: NodeId) -> io::Result<(Header, Transfer)> {
        let DatabaseExport { handles, app, name, .. } = *self;
        if node == handles.node.id() {
            let (header, file) = snapshot(handles, app, name).await?;
            return Ok((header, Transfer::Local(file)));
        }
        let contacts = handles.node.contacts().await.map_err(io::Error::other)?;
        let contact = contacts.into_iter().find(|contact| contact.node == node);
        let contact = contact.ok_or_else(|| io::Error::other("its address is unknown"))?;
        let streams = backups(handles).map_err(|it| io::Error::other(it.message))?.streams();
        let mut stream =
            BufReader::new(streams.open(&format!("{}/{ROOM}", contact.address), node).await?);
        lines::write(&mut stream, &(app, name)).await?;
        stream.flush().await?;
        let header: Option<Result<Header, String>> =
            timeout(SNAPSHOT_TIMEOUT, lines::read(&mut stream)).await??;
        let header = header
            .unwrap_or_else(|| Err("it closed the connection; it may run an older version".into()));
        Ok((header.map_err(io::Error::other)?, Transfer::Remote(stream)))
    }
}

fn failed(error: impl ToString) -> Failure {
    Failure::new(Code::Failed, error.to_string())
}

impl Export for DatabaseExport<'_> {
    type Error = Failure;
    type Contents = Contents;
    type Baseline = Baseline;
    type Transfer = Transfer;

    async fn open(&self, node: NodeId) -> Result<(Offer<Contents, Baseline>, Transfer), Failure> {
        let (header, transfer) = self.request(node).await.map_err(failed)?;
        let Header { bytes, owners, corruption, baseline } = header;
        let contents =
            Contents::Database { app: self.app.to_string(), name: self.name.to_string(), owners };
        Ok((Offer { bytes, contents, corruption, baseline }, transfer))
    }

    async fn read(&self, transfer: &mut Transfer, left: u64) -> Result<Option<Bytes>, Failure> {
        match transfer {
            Transfer::Local(file) => Ok(next_piece(file).await.map_err(failed)?.map(Bytes::from)),
            Transfer::Remote(_) if left == 0 => Ok(None),
            Transfer::Remote(stream) => {
                let mut piece = vec![0; left.min(PIECE_BYTES as u64) as usize];
                let read = timeout(STALL_TIMEOUT, stream.read_exact(&mut piece)).await;
                read.map_err(io::Error::from).flatten().map_err(failed)?;
                Ok(Some(piece.into()))
            }
        }
    }

    async fn send(&self, message: Message<Contents>) -> Result<(), Failure> {
        let replies = self.replies;
        match message {
            Message::Piece(piece) => send_bytes(replies, piece).await,
            Message::PartStart { label, bytes } => {
                replies.send(PartStartDoc { label, bytes }).await
            }
            Message::PartEnd(contents) => replies.send(PartEndDoc { contents, keys: 0 }).await,
            Message::Missing(what) => replies.send(MissingDoc { what }).await,
            Message::Note(text) => replies.send(NoteDoc { text }).await,
        }
    }

    async fn sleep(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
}

/// Takes a snapshot of the local replica. The file is already unlinked, so nothing is left behind.
async fn snapshot(
    handles: &NodeHandles,
    app: &Name,
    name: &Name,
) -> io::Result<(Header, Arc<File>)> {
    let apps = handles.apps.as_ref().ok_or_else(|| io::Error::other("it runs without --apps"))?;
    let record =
        Registry::new(handles.node.cluster()).heard_app(app).await.map_err(io::Error::other)?;
    let database = record.and_then(|record| apps.database(&record.definition, name));
    let database = database.ok_or_else(|| {
        io::Error::other("it has no open replica, and cannot open one without a quorum")
    })?;
    if database.is_volume() {
        let (bytes, pipe, baseline) = database.archive_volumes().await.map_err(io::Error::other)?;
        let header =
            Header { bytes, owners: Vec::new(), corruption: None, baseline: Some(baseline) };
        return Ok((header, Arc::new(pipe)));
    }
    let directory = tempfile::Builder::new().prefix(TEMPORARY).tempdir_in(&handles.data)?;
    let path = directory.path().join("snapshot.db");
    let pages = timeout(SNAPSHOT_TIMEOUT, database.snapshot(&path)).await?;
    let baseline = Some(pages.map_err(io::Error::other)?.into());
    let file = File::open(&path)?;
    let corruption = blocking(move || Ok(find_corruption(&path))).await?;
    // The last replica is copied even if it is not trusted.
    let view = Registry::new(handles.node.cluster()).heard().await.map_err(io::Error::other)?;
    let is_lost =
        Replicas::of(&view, app, name).report(handles.node.id()).is_some_and(|it| it.lost);
    let is_open = |it: &Damage| it.file == database.path() && !it.is_repaired && !it.is_abandoned;
    let is_damaged = is_lost || apps.damage().iter().any(is_open);
    let corruption =
        corruption.or(is_damaged.then(|| "it differs from its last commit".to_owned()));
    let owners = database.ownership().into_iter();
    let owners =
        owners.map(|owner| FileOwner { user: owner.user, group: owner.group, mode: owner.mode });
    let header =
        Header { bytes: file.metadata()?.len(), owners: owners.collect(), corruption, baseline };
    Ok((header, Arc::new(file)))
}

pub(super) async fn next_piece(file: &Arc<File>) -> io::Result<Option<Vec<u8>>> {
    let file = Arc::clone(file);
    blocking(move || {
        let mut piece = Vec::with_capacity(PIECE_BYTES);
        (&*file).take(PIECE_BYTES as u64).read_to_end(&mut piece)?;
        Ok((!piece.is_empty()).then_some(piece))
    })
    .await
}

/// Serves snapshots to the other members of the cluster.
pub(super) async fn serve(handles: Arc<NodeHandles>) {
    let Ok(backups) = backups(&handles) else { return };
    let (mut incoming, mut serving) = (backups.streams().listen(ROOM), JoinSet::new());
    while let Some((peer, stream)) = incoming.next().await {
        while serving.try_join_next().is_some() {}
        if serving.len() >= MAX_SERVING {
            serving.join_next().await;
        }
        let handles = Arc::clone(&handles);
        serving.spawn(task::boxed(async move {
            if let Err(error) = serve_one(&handles, peer, stream).await {
                debug!(peer = %peer.short(), %error, "failed to send a database snapshot");
            }
        }));
    }
}

async fn serve_one(handles: &NodeHandles, peer: NodeId, stream: Stream) -> io::Result<()> {
    // Only cluster members may fetch snapshots: they can already run any program on this node.
    // Other mesh members cannot.
    let cluster = handles.node.cluster().status().await.map_err(io::Error::other)?;
    if !cluster.members.iter().any(|member| member.node == peer) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut stream = BufReader::new(stream);
    let request: Option<(Name, Name)> = timeout(STALL_TIMEOUT, lines::read(&mut stream)).await??;
    let (app, name) = request.ok_or(io::ErrorKind::UnexpectedEof)?;
    match snapshot(handles, &app, &name).await {
        Ok((header, file)) => {
            info!(peer = %peer.short(), %app, database = %name, "sending a database snapshot for a backup");
            lines::write(&mut stream, &Ok::<_, String>(header)).await?;
            while let Some(piece) = next_piece(&file).await? {
                timeout(STALL_TIMEOUT, stream.write_all(&piece)).await??;
            }
        }
        Err(error) => lines::write(&mut stream, &Err::<Header, _>(error.to_string())).await?,
    }
    stream.shutdown().await
}
