//! What a program writes into its artifact, which is its default working directory.
//!
//! The relative paths of its data are links to the replicated files. Anything else is reported while the
//! program runs, and quarantined when the artifact is deleted. Only the node's own user can write there.

use std::fs::{self, DirBuilder, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use quorate_core::apps::agent::Command;
use quorate_core::apps::artifact::{is_disposable, is_placeholder};
use quorate_core::apps::words::Name;
use quorate_runtime_tokio::host::wall;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::placeholders;

/// The extension of the empty file beside an artifact whose time is the end of its extraction.
const MARKER: &str = "extracted";
/// Where the written files go, in an application's directory.
const QUARANTINE: &str = "quarantine/artifacts";
/// Number of deleted artifacts whose written files are retained.
const MAX_QUARANTINES: usize = 32;
/// Minimum interval between searches, which take at most one part in `DUTY_CYCLE` of the time.
const INTERVAL: Duration = Duration::from_secs(2);
const DUTY_CYCLE: u32 = 200;

/// Records that all later changes to `artifact` are its program's.
pub(crate) fn mark_extracted(artifact: &Path) -> io::Result<()> {
    fs::write(artifact.with_extension(MARKER), "")
}

/// Returns whether `path` in an artifact has contents of its own, so that no link can take its place.
#[doc(hidden)]
#[must_use]
pub fn is_occupied(path: &Path) -> bool {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::read_dir(path).map_or(true, |mut all| {
            all.any(|it| {
                !it.is_ok_and(|it| {
                    is_placeholder(&it.file_name().to_string_lossy()) || !is_occupied(&it.path())
                })
            })
        }),
        Ok(_) => true,
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Makes `relative` in `artifact` a link to `target`, unless the artifact has something there.
pub(crate) fn link(artifact: &Path, relative: &Path, target: &Path) -> io::Result<()> {
    let parts: Vec<_> = relative.components().filter(|it| *it != Component::CurDir).collect();
    let is_plain = parts.iter().all(|it| matches!(it, Component::Normal(_)));
    let Some((name, parents)) = parts.split_last().filter(|_| is_plain) else { return Ok(()) };
    let mut path = artifact.to_owned();
    for parent in parents {
        path.push(parent);
        match path.symlink_metadata() {
            Ok(found) if found.is_dir() => {}
            // A link could lead anywhere, and that of a directory already covers its databases.
            Ok(_) => return Ok(()),
            Err(_) => {
                fs::create_dir(&path)?;
                fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
            }
        }
    }
    path.push(name);
    if is_occupied(&path) {
        return Ok(());
    }
    if path.is_dir() {
        let kept = placeholders::directory(artifact).join(relative);
        kept.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::rename(&path, kept)?;
    }
    symlink(target, path)
}

/// Unlike the modification time, this cannot be copied from another file.
fn changed_at(file: &Metadata) -> (i64, i64) {
    (file.ctime(), file.ctime_nsec())
}

/// Returns the relative paths of the files that were written since the extraction, and may have data.
fn find(artifact: &Path) -> io::Result<Vec<PathBuf>> {
    let extracted_at = match artifact.with_extension(MARKER).metadata() {
        // No program starts from an unfinished extraction.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        marker => marker.map(|it| (it.mtime(), it.mtime_nsec()))?,
    };
    let mut written = Vec::new();
    let mut left = vec![PathBuf::new()];
    while let Some(directory) = left.pop() {
        for entry in fs::read_dir(artifact.join(&directory))? {
            let entry = entry?;
            if is_disposable(&entry.file_name().to_string_lossy()) {
                continue;
            }
            let found = entry.metadata()?;
            if found.is_dir() {
                left.push(directory.join(entry.file_name()));
            } else if found.is_file() && found.len() > 0 && has_new_contents(&found, extracted_at) {
                written.push(directory.join(entry.file_name()));
            }
        }
    }
    written.sort();
    Ok(written)
}

/// A `chmod` or `chown` of an extracted file changes neither its modification time nor its birth time.
fn has_new_contents(file: &Metadata, since: (i64, i64)) -> bool {
    let born = file.created().ok().and_then(|it| it.duration_since(std::time::UNIX_EPOCH).ok());
    let born_at = born.map(|it| (it.as_secs().cast_signed(), it.subsec_nanos().into()));
    (file.mtime(), file.mtime_nsec()) > since || born_at.unwrap_or(changed_at(file)) > since
}

/// Moves the written files out of `artifact`, into the quarantine in the application's `directory`.
pub(crate) fn quarantine(artifact: &Path, directory: &Path) -> io::Result<()> {
    let written = find(artifact)?;
    if written.is_empty() {
        return Ok(());
    }
    let all = directory.join(QUARANTINE);
    let digest = artifact.file_name().unwrap_or_default().to_string_lossy();
    let into = all.join(format!("{}-{digest:.10}", wall().0));
    for path in &written {
        let to = into.join(path);
        DirBuilder::new().recursive(true).mode(0o700).create(to.parent().unwrap_or(&into))?;
        fs::rename(artifact.join(path), to)?;
    }
    warn!(files = written.len(), into = %into.display(), "quarantined what a program wrote into its artifact");
    let earlier = fs::read_dir(all)?.map(|entry| Ok(entry?.path()));
    let mut earlier: Vec<PathBuf> = earlier.collect::<io::Result<_>>()?;
    earlier.retain(|it| *it != into);
    earlier.sort();
    earlier.iter().rev().skip(MAX_QUARANTINES - 1).try_for_each(fs::remove_dir_all)
}

/// Tells the agent of the first written file whenever that changes, until it is dropped.
pub(crate) async fn report(app: Name, artifact: PathBuf, agent: mpsc::Sender<Command>) {
    let mut reported = None;
    loop {
        let started_at = Instant::now();
        let searched = artifact.clone();
        match spawn_blocking(move || find(&searched)).await.map_err(io::Error::other).flatten() {
            Ok(written) => {
                let file = written.first().map(|it| artifact.join(it).display().to_string());
                let is_news = reported.replace(file.clone()).as_ref() != Some(&file);
                let command = Command::WroteToArtifact { app: app.clone(), file };
                if is_news && agent.send(command).await.is_err() {
                    return;
                }
            }
            // The program may have deleted a file meanwhile.
            Err(error) => debug!(%app, %error, "cannot search an artifact for written files"),
        }
        sleep(INTERVAL.max(started_at.elapsed() * DUTY_CYCLE)).await;
    }
}
