//! Decrypts a backup file that was uploaded over HTTP. A node restores only plain files.

use std::fs::File;

use quorate_backup::{Error, Manifest, Passphrase, Repository, Writer};
use tempfile::NamedTempFile;

use super::stage;
use super::support::{at, failure, malformed};
use crate::backup_state::Held;
use crate::handles::NodeHandles;
use crate::protocol::Failure;

const LABEL: &str = "the uploaded file";

async fn open(file: &File) -> Result<Repository, Failure> {
    let file = file.try_clone().map_err(at(LABEL.as_ref()))?;
    Repository::from_file(file, LABEL).await.map_err(failure)
}

/// Returns whether the backup in `file` needs a passphrase.
pub async fn is_encrypted(file: &File) -> Result<bool, Failure> {
    Ok(matches!(open(file).await?.list().await, Err(Error::Passphrase(_))))
}

/// Returns a staging file with the plain backup, which the node finds until the result is dropped.
pub async fn decrypt(
    handles: &NodeHandles,
    file: &File,
    passphrase: Passphrase,
) -> Result<(NamedTempFile, Held), Failure> {
    let repository = open(file).await?.with_passphrase(passphrase);
    let manifest = repository.list().await.map_err(failure)?.backups.pop();
    let Manifest { origin, parts, missing, notes, .. } =
        manifest.ok_or_else(|| malformed("its manifest"))?;

    let plain = stage::create_file(&handles.data)?;
    let held = stage::hold(handles, &plain)?;
    let output = plain.as_file().try_clone().map_err(at(&handles.data))?;
    let mut writer = Writer::stream(&handles.data.to_string_lossy(), Box::new(output), None);
    for part in parts {
        let mut reader = repository.read(&part);
        while let Some(chunk) = reader.next().await.map_err(failure)? {
            writer.write(&chunk).await.map_err(failure)?;
        }
        writer.finish_part(part.contents, part.keys).await.map_err(failure)?;
    }
    writer.commit(origin, missing, notes).await.map_err(failure)?;
    Ok((plain, held))
}
