//! The caller's side of a restore: choosing a backup, and copying it into the node's data directory.

use std::path::Path;
use std::sync::Arc;

use quorate_backup::{Contents, Error, Listing, Manifest, Part, Repository, Writer};
use quorate_core::cluster::{first_revision_after_restore, short_first_revision};
use quorate_core::machine::WallTime;
use tempfile::NamedTempFile;

use super::databases::next_piece;
use super::increments::RolledForward;
use super::registry::has_level;
use super::scratch::give_to_node;
use super::support::{Source, at, backups, failure, refused};
use crate::backup_state::{Held, TEMPORARY};
use crate::date::{now_ms, utc};
use crate::handles::NodeHandles;
use crate::protocol::backup::{RestoreOptions, RestoreScope};
use crate::protocol::{Code, Failure};

/// Returns the backup to restore when no id is given: the latest. Fails if the latest is damaged or
/// the location has backups of several meshes.
pub fn latest(listing: &Listing) -> Result<&Manifest, Failure> {
    let newest = listing.backups.last();
    if let Some(id) = listing.damaged_latest() {
        let message =
            format!("the latest backup, {id}, is damaged: choose an earlier one with --id");
        return Err(Failure::new(Code::Storage, message));
    }
    let newest = newest
        .ok_or_else(|| Failure::new(Code::NotFound, "there is no backup at this location"))?;
    match listing.backups.iter().rfind(|other| other.origin.mesh != newest.origin.mesh) {
        None => Ok(newest),
        Some(other) => Err(Failure::new(
            Code::Usage,
            format!(
                "this location has backups of several meshes: {} from {} is the last of an earlier one, and \
                 {} from {} is the latest. If the later mesh was restored from an old backup, as in a \
                 rehearsal, the earlier has the data that you want. `quorate backup list LOCATION` shows \
                 their nodes and increments. Choose one with --id, and for a snapshot add --increments",
                other.id,
                utc(other.origin.created_ms),
                newest.id,
                utc(newest.origin.created_ms)
            ),
        )),
    }
}

/// Returns a revision higher than any that the clusters in these backups can have issued.
pub fn min_revision(listing: &Listing) -> u64 {
    let floors = listing.backups.iter().flat_map(|backup| {
        backup.parts.iter().filter_map(|part| match part.contents {
            Contents::Registry { revision } => short_first_revision(
                revision,
                WallTime(backup.origin.created_ms),
                WallTime(now_ms()),
            ),
            _ => None,
        })
    });
    floors.max().unwrap_or(0)
}

/// Like [`min_revision`], but also higher than the longer revisions of a cluster that was restored
/// from an earlier version's backup at this location.
pub async fn first_revision(repository: &Repository, listing: &Listing) -> Result<u64, Failure> {
    let mut first = min_revision(listing);
    for backup in &listing.backups {
        for part in &backup.parts {
            let Contents::Registry { revision } = part.contents else { continue };
            match has_level(repository, part).await {
                // The damage may be why another backup was chosen, so it must not fail the restore.
                Ok(true) | Err(Error::Damaged(_)) => continue,
                Ok(false) => {}
                Err(error) => return Err(failure(error)),
            }
            let taken = WallTime(backup.origin.created_ms);
            let long = first_revision_after_restore(revision, taken, WallTime(now_ms()));
            first = first.max(long.unwrap_or(0));
        }
    }
    Ok(first)
}

/// Fails if the backup is incomplete, unless the caller allows that.
pub fn check_complete(manifest: &Manifest, options: &RestoreOptions) -> Result<(), Failure> {
    match manifest.is_complete() || options.allow_incomplete {
        true => Ok(()),
        false => Err(refused(format!(
            "the backup is incomplete. Missing: {}. Choose another backup with --id, or accept \
             this one with --allow-incomplete",
            manifest.missing.join("; ")
        ))),
    }
}

/// Reads the parts that are `wanted`, which verifies them.
pub(super) async fn verify(
    source: &Source<'_>,
    wanted: fn(&Contents) -> bool,
) -> Result<(), Failure> {
    let parts: Vec<&Part> =
        source.manifest.parts.iter().filter(|it| wanted(&it.contents)).collect();
    let (mut done, total) = (0, parts.iter().map(|part| part.bytes).sum());
    for part in parts {
        let mut reader = source.repository.read(part);
        while let Some(chunk) = reader.next().await.map_err(failure)? {
            done += chunk.len() as u64;
            source.progress("checking the backup", done, total).await?;
        }
    }
    Ok(())
}

fn is_needed(part: &Part, scope: &RestoreScope) -> bool {
    match (scope, &part.contents) {
        (RestoreScope::All, _) | (RestoreScope::App { .. }, Contents::Registry { .. }) => true,
        (
            RestoreScope::Store { name, .. },
            Contents::Store { name: of, .. }
            | Contents::Conflicts { store: of }
            | Contents::Blob { store: of, .. },
        )
        | (
            RestoreScope::App { name },
            Contents::Database { app: of, .. } | Contents::Artifact { app: of, .. },
        ) => name == of,
        (RestoreScope::App { name }, Contents::Image { apps, .. }) => apps.contains(name),
        _ => false,
    }
}

/// Creates an empty staging file in the data directory `data`, owned by the node's user.
pub fn create_file(data: &Path) -> Result<NamedTempFile, Failure> {
    let file = tempfile::Builder::new().prefix(TEMPORARY).tempfile_in(data).map_err(at(data))?;
    give_to_node(data, file.as_file()).map_err(at(data))?;
    Ok(file)
}

/// Unlinks a staging file of this process's node, which finds it until the result is dropped.
pub fn hold(handles: &NodeHandles, file: &NamedTempFile) -> Result<Held, Failure> {
    backups(handles)?.held().hold(&handles.data, &name_of(file))
}

/// Returns the file name by which the node finds a staging file.
pub fn name_of(file: &NamedTempFile) -> String {
    file.path().file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Verifies and decrypts the parts that `scope` needs into a staging file. `progress` is called
/// with the bytes done and the total. The databases come from `rolled`, if it is given. `hold` gets
/// the file while it is empty.
pub async fn stage(
    (repository, manifest): (&Repository, &Manifest),
    rolled: Option<&RolledForward>,
    scope: &RestoreScope,
    (data, hold): (&Path, impl AsyncFnOnce(&Path) -> Result<(), Failure>),
    mut progress: impl FnMut(u64, u64),
) -> Result<NamedTempFile, Failure> {
    let file = create_file(data)?;
    hold(file.path()).await?;
    let output = Box::new(file.as_file().try_clone().map_err(at(data))?);
    let mut writer = Writer::stream(&data.to_string_lossy(), output, None);
    let parts: Vec<&Part> = manifest.parts.iter().filter(|part| is_needed(part, scope)).collect();
    let (mut done, total) = (0, parts.iter().map(|part| part.bytes).sum());
    for part in parts {
        let file = rolled.and_then(|rolled| rolled.open(&part.contents)).transpose();
        let (file, mut reader) = (file.map_err(at(data))?.map(Arc::new), repository.read(part));
        while let Some(chunk) = match &file {
            Some(file) => next_piece(file).await.map_err(at(data))?.map(Into::into),
            None => reader.next().await.map_err(failure)?,
        } {
            writer.write(&chunk).await.map_err(failure)?;
            done += chunk.len() as u64;
            progress(done.min(total), total);
        }
        writer.finish_part(part.contents.clone(), part.keys).await.map_err(failure)?;
    }
    let Manifest { origin, missing, notes, .. } = manifest;
    writer.commit(origin.clone(), missing.clone(), notes.clone()).await.map_err(failure)?;
    Ok(file)
}
