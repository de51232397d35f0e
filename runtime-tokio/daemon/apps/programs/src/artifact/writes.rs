//! What a program writes into its artifact, which is its default working directory.
//!
//! The relative paths of its data are links to the replicated files. Anything else is reported while the
//! program runs, and quarantined when the artifact is deleted. Only the node's own user can write there.

use std::fs::{self, DirBuilder, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use quorate_core::apps::lifecycle::agent::Command;
use quorate_core::apps::program::artifact::{is_disposable, is_placeholder};
use quorate_core::apps::values::Name;
use quorate_core::replication::quarantine::{Added, MAX_ARTIFACTS, select_pruned};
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
/// Minimum interval between searches, which take at most one part in `DUTY_CYCLE` of the time.
const INTERVAL: Duration = Duration::from_secs(2);
const DUTY_CYCLE: u32 = 200;

/// Records that all later changes to `artifact` are its program's.
pub fn mark_extracted(artifact: &Path) -> io::Result<()> {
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

/// Returns the real path of the directory that has `relative` in `artifact`, which may not exist yet. The
/// error is a link above it that leads to no directory of the artifact.
fn parent_of(artifact: &Path, relative: &Path) -> io::Result<Result<PathBuf, PathBuf>> {
    let top = artifact.canonicalize()?;
    let mut path = top.clone();
    let mut named = PathBuf::new();
    for part in relative.parent().into_iter().flatten() {
        path.push(part);
        named.push(part);
        if path.is_symlink() {
            match path.canonicalize() {
                Ok(real) if real.starts_with(&top) && real.is_dir() => path = real,
                _ => return Ok(Err(named)),
            }
        }
    }
    Ok(Ok(path))
}

/// Returns the link above `relative` that leaves `artifact`, so that the path cannot lead to replicated data.
///
/// # Errors
///
/// Fails if the artifact does not exist.
#[doc(hidden)]
pub fn link_above(artifact: &Path, relative: &Path) -> io::Result<Option<PathBuf>> {
    Ok(parent_of(artifact, relative)?.err())
}

/// Makes `relative` in `artifact` a link to `target`, unless the artifact has something there.
pub fn link(artifact: &Path, relative: &Path, target: &Path) -> io::Result<()> {
    let is_plain =
        relative.components().all(|it| matches!(it, Component::Normal(_) | Component::CurDir));
    let Some(name) = relative.file_name().filter(|_| is_plain) else { return Ok(()) };
    // A replicated directory's link already covers its databases, and any other is reported.
    let Ok(parent) = parent_of(artifact, relative)? else { return Ok(()) };
    let missing: Vec<&Path> = parent.ancestors().take_while(|it| !it.exists()).collect();
    if parent.ancestors().nth(missing.len()).is_some_and(|it| !it.is_dir()) {
        return Ok(());
    }
    for directory in missing.into_iter().rev() {
        fs::create_dir(directory)?;
        fs::set_permissions(directory, fs::Permissions::from_mode(0o755))?;
    }
    let path = parent.join(name);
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

/// Returns the relative paths of the files in `top` that were written since the extraction of `artifact`,
/// and may have data.
fn find(artifact: &Path, top: &Path) -> io::Result<Vec<PathBuf>> {
    let extracted_at = match artifact.with_extension(MARKER).metadata() {
        // No program starts from an unfinished extraction.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        marker => marker.map(|it| (it.mtime(), it.mtime_nsec()))?,
    };
    if let Some(file) = top.metadata().ok().filter(Metadata::is_file) {
        return Ok(Vec::from_iter(has_new_contents(&file, extracted_at).then(PathBuf::new)));
    }
    let mut written = Vec::new();
    let mut left = vec![PathBuf::new()];
    while let Some(directory) = left.pop() {
        for entry in fs::read_dir(top.join(&directory))? {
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

/// Returns a written file that is in `artifact`, or behind a link of the artifact's own that takes one of
/// the `links` elsewhere than to its target.
fn first_written(artifact: &Path, links: &[(PathBuf, PathBuf)]) -> io::Result<Option<PathBuf>> {
    let inside = artifact.canonicalize()?;
    let is_diverted = |(relative, target): &&(PathBuf, PathBuf)| {
        let real = artifact.join(relative).canonicalize();
        real.is_ok_and(|it| !it.starts_with(&inside) && target.canonicalize().ok() != Some(it))
    };
    let diverted = links.iter().filter(is_diverted).map(|(relative, _)| artifact.join(relative));
    for top in std::iter::once(artifact.to_owned()).chain(diverted) {
        if let Some(first) = find(artifact, &top)?.first() {
            return Ok(Some(top.components().chain(first.components()).collect()));
        }
    }
    Ok(None)
}

/// A `chmod` or `chown` of an extracted file changes neither its modification time nor its birth time.
fn has_new_contents(file: &Metadata, since: (i64, i64)) -> bool {
    let born = file.created().ok().and_then(|it| it.duration_since(std::time::UNIX_EPOCH).ok());
    let born_at = born.map(|it| (it.as_secs().cast_signed(), it.subsec_nanos().into()));
    (file.mtime(), file.mtime_nsec()) > since || born_at.unwrap_or(changed_at(file)) > since
}

/// Moves the written files out of `artifact`, into the quarantine in the application's `directory`.
pub fn quarantine(artifact: &Path, directory: &Path) -> io::Result<()> {
    let written = find(artifact, artifact)?;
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
    let mut dated = Vec::new();
    for entry in fs::read_dir(all)? {
        let path = entry?.path();
        dated.push((if path == into { Added::JustNow } else { Added::At(path.clone()) }, path));
    }
    select_pruned(dated, MAX_ARTIFACTS).into_iter().try_for_each(fs::remove_dir_all)
}

/// Tells the agent of the first written file whenever that changes, until it is dropped. `links` has the
/// relative paths of the program's data, and their targets.
pub async fn report(
    app: Name,
    artifact: PathBuf,
    links: Vec<(PathBuf, PathBuf)>,
    agent: mpsc::Sender<Command>,
) {
    let mut reported = None;
    loop {
        let started_at = Instant::now();
        let searched = artifact.clone();
        let links = links.clone();
        match spawn_blocking(move || first_written(&searched, &links))
            .await
            .map_err(io::Error::other)
            .flatten()
        {
            Ok(written) => {
                let file = written.map(|it| it.display().to_string());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_above_a_replicated_path_is_followed_inside_the_artifact_and_reported_outside() {
        let home = tempfile::tempdir().unwrap();
        let at = |path| home.path().join(path);
        for path in ["release/var/state", "volume/photos", "replicated/a", "replicated/b"] {
            fs::create_dir_all(at(path)).unwrap();
        }
        symlink("var/state", at("release/state")).unwrap();
        symlink(at("volume"), at("release/mounted")).unwrap();
        let artifact = at("release");
        let marker = fs::File::create(artifact.with_extension(MARKER)).unwrap();
        marker.set_modified(std::time::UNIX_EPOCH).unwrap();
        let links = [
            (PathBuf::from("state/new/photos"), at("replicated/a")),
            (PathBuf::from("mounted/photos"), at("replicated/b")),
        ];
        let above = links.each_ref().map(|(path, _)| link_above(&artifact, path).unwrap());
        assert_eq!(above, [None, Some("mounted".into())]);
        for (path, target) in links.iter().chain(&links) {
            link(&artifact, path, target).unwrap();
        }
        fs::write(at("release/state/new/photos/cat"), "x").unwrap();
        assert!(at("replicated/a/cat").exists());
        assert_eq!(first_written(&artifact, &links).unwrap(), None);
        fs::write(at("release/mounted/photos/dog"), "x").unwrap();
        let reported = first_written(&artifact, &links).unwrap();
        assert_eq!(reported, Some(at("release/mounted/photos/dog")));
        quarantine(&artifact, home.path()).unwrap();
        assert!(at("volume/photos/dog").exists());
    }
}
