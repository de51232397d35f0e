//! Database snapshots for a backup, from this node or from any other that has an in-sync replica.
//!
//! Between nodes the request is one line of JSON. The reply is one line, followed by the file.

use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use quorate_app_host::Damage;
use quorate_app_host::registry::Registry;
use quorate_app_host::{Baseline, find_corruption};
use quorate_backup::{Contents, FileOwner};
use quorate_core::apps::record::View;
use quorate_core::apps::replicas::Replicas;
use quorate_core::apps::words::Name;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::net::streams::Stream;
use quorate_runtime_tokio::task;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{debug, info};

use super::support::{PIECE_BYTES, backups, blocking, reply, send_bytes};
use crate::backup_state::TEMPORARY;
use crate::hosted::{Hosted, Replies};
use crate::lines;
use crate::protocol::Failure;
use crate::protocol::backup::BackupAnswer;

const ROOM: &str = "database-snapshot";
/// Maximum number of snapshots served concurrently. Further requests wait.
const MAX_SERVING: usize = 4;
/// Timeout for taking a database snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(1_800);
/// Maximum time a snapshot transfer may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Number of rounds in which every replica of a database is tried, and the pause between rounds.
/// The pauses allow for a failover.
const ROUNDS: (usize, Duration) = (3, Duration::from_secs(2));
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
pub(super) async fn export(hosted: &Hosted, view: &View, replies: &Replies) -> Result<(), Failure> {
    let unread: Vec<Name> = view.unread().cloned().collect();
    for name in unread {
        let what =
            format!("the databases of `{name}`, which a newer version defined: upgrade this node");
        reply(replies, BackupAnswer::Missing { what }).await?;
    }
    let apps: Vec<_> = view.apps().collect();
    if apps.iter().any(|(_, record)| record.runs() && !record.definition.files.is_empty()) {
        tokio::time::sleep(CAPTURE_DELAY).await;
    }
    for (app, record) in apps {
        if record.zone.as_ref().is_some_and(|zone| !zone.owns()) {
            let text = format!("`{app}` belongs to another zone: back it up there");
            reply(replies, BackupAnswer::Note { text }).await?;
            continue;
        }
        if let Some(text) = warning_about_files(view, app, record.definition.archive()) {
            reply(replies, BackupAnswer::Note { text }).await?;
        }
        for name in record.definition.copy_order().collect::<Vec<_>>() {
            let Err(why) = from_any_replica(hosted, view, (app, name), replies).await? else {
                continue;
            };
            let answer = match view.synced(app, name) {
                Some(_) => {
                    BackupAnswer::Missing { what: format!("database `{name}` of `{app}`: {why}") }
                }
                None => BackupAnswer::Note {
                    text: format!("`{app}` has never run with its database `{name}`"),
                },
            };
            reply(replies, answer).await?;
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

/// Exports a database from the first replica that delivers it. The outer error aborts the export;
/// the inner error explains why every replica failed. Returns the baseline of a local copy.
pub(super) async fn from_any_replica(
    hosted: &Hosted,
    view: &View,
    (app, name): (&Name, &Name),
    replies: &Replies,
) -> Result<Result<Option<Baseline>, String>, Failure> {
    let replicas = Replicas::of(view, app, name);
    let nodes = replicas.backup_sources(hosted.node.id());
    let mut reasons = Vec::new();
    for round in 0..if replicas.primary().is_some() { ROUNDS.0 } else { 1 } {
        if round > 0 {
            tokio::time::sleep(ROUNDS.1).await;
        }
        reasons.clear();
        for node in nodes.clone() {
            match from_replica(hosted, node, (app, name), replies).await {
                Ok(Header { owners, corruption, baseline, .. }) => {
                    let contents =
                        Contents::Database { app: app.to_string(), name: name.to_string(), owners };
                    reply(replies, BackupAnswer::PartEnd { contents, keys: 0 }).await?;
                    // It is stored for salvage, but must not displace intact backups.
                    if let Some(finding) = corruption {
                        let what = format!(
                            "an intact copy of database `{name}` of `{app}`, which is corrupt \
                             ({finding})"
                        );
                        reply(replies, BackupAnswer::Missing { what }).await?;
                    }
                    return Ok(Ok(baseline));
                }
                Err(error) => reasons.push(format!("node {}: {error}", node.short())),
            }
        }
    }
    Ok(Err(reasons.join("; ")))
}

async fn from_replica(
    hosted: &Hosted,
    node: NodeId,
    (app, name): (&Name, &Name),
    replies: &Replies,
) -> io::Result<Header> {
    let to_io_error = |failure: Failure| io::Error::other(failure.message);
    let start = |bytes| {
        let label = format!("database `{name}` of `{app}`");
        reply(replies, BackupAnswer::PartStart { label, bytes })
    };
    start(None).await.map_err(to_io_error)?;
    if node == hosted.node.id() {
        let (header, file) = snapshot(hosted, app, name).await?;
        start(Some(header.bytes)).await.map_err(to_io_error)?;
        let mut sent = 0;
        while let Some(piece) = next_piece(&file).await? {
            sent += piece.len() as u64;
            send_bytes(replies, piece.into()).await.map_err(to_io_error)?;
        }
        if sent != header.bytes {
            return Err(io::Error::other(
                "its replica has failed meanwhile: its log has the cause",
            ));
        }
        return Ok(header);
    }
    let contacts = hosted.node.contacts().await.map_err(io::Error::other)?;
    let contact = contacts.into_iter().find(|contact| contact.node == node);
    let contact = contact.ok_or_else(|| io::Error::other("its address is unknown"))?;
    let streams = backups(hosted).map_err(to_io_error)?.streams();
    let mut stream =
        BufReader::new(streams.open(&format!("{}/{ROOM}", contact.address), node).await?);
    lines::write(&mut stream, &(app, name)).await?;
    stream.flush().await?;
    let header: Option<Result<Header, String>> =
        timeout(SNAPSHOT_TIMEOUT, lines::read(&mut stream)).await??;
    let header = header
        .unwrap_or_else(|| Err("it closed the connection; it may run an older version".into()));
    let header = header.map_err(io::Error::other)?;
    start(Some(header.bytes)).await.map_err(to_io_error)?;
    let mut left = header.bytes;
    while left > 0 {
        let mut piece = vec![0; left.min(PIECE_BYTES as u64) as usize];
        timeout(STALL_TIMEOUT, stream.read_exact(&mut piece)).await??;
        left -= piece.len() as u64;
        send_bytes(replies, piece.into()).await.map_err(to_io_error)?;
    }
    Ok(header)
}

/// Takes a snapshot of the local replica. The file is already unlinked, so nothing is left behind.
async fn snapshot(hosted: &Hosted, app: &Name, name: &Name) -> io::Result<(Header, Arc<File>)> {
    let apps = hosted.apps.as_ref().ok_or_else(|| io::Error::other("it runs without --apps"))?;
    let record =
        Registry::new(hosted.node.cluster()).heard_app(app).await.map_err(io::Error::other)?;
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
    let directory = tempfile::Builder::new().prefix(TEMPORARY).tempdir_in(&hosted.data)?;
    let path = directory.path().join("snapshot.db");
    let pages = timeout(SNAPSHOT_TIMEOUT, database.snapshot(&path)).await?;
    let baseline = Some(pages.map_err(io::Error::other)?.into());
    let file = File::open(&path)?;
    let corruption = blocking(move || Ok(find_corruption(&path))).await?;
    // The last replica is copied even if it is not trusted.
    let view = Registry::new(hosted.node.cluster()).heard().await.map_err(io::Error::other)?;
    let is_lost = Replicas::of(&view, app, name).report(hosted.node.id()).is_some_and(|it| it.lost);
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
pub(super) async fn serve(hosted: Arc<Hosted>) {
    let Ok(backups) = backups(&hosted) else { return };
    let (mut incoming, mut serving) = (backups.streams().listen(ROOM), JoinSet::new());
    while let Some((peer, stream)) = incoming.next().await {
        while serving.try_join_next().is_some() {}
        if serving.len() >= MAX_SERVING {
            serving.join_next().await;
        }
        let hosted = Arc::clone(&hosted);
        serving.spawn(task::boxed(async move {
            if let Err(error) = serve_one(&hosted, peer, stream).await {
                debug!(peer = %peer.short(), %error, "failed to send a database snapshot");
            }
        }));
    }
}

async fn serve_one(hosted: &Hosted, peer: NodeId, stream: Stream) -> io::Result<()> {
    // Only cluster members may fetch snapshots: they can already run any program on this node.
    // Other mesh members cannot.
    let cluster = hosted.node.cluster().status().await.map_err(io::Error::other)?;
    if !cluster.members.iter().any(|member| member.node == peer) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut stream = BufReader::new(stream);
    let request: Option<(Name, Name)> = timeout(STALL_TIMEOUT, lines::read(&mut stream)).await??;
    let (app, name) = request.ok_or(io::ErrorKind::UnexpectedEof)?;
    match snapshot(hosted, &app, &name).await {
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
