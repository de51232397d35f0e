//! Reads a definition file with its artifact, and uploads that.

use std::fs::File;
use std::io::{self, BufWriter, Seek};
use std::path::Path;

use quorate_app_host::artifact::{is_occupied, link_above, pack};
use quorate_control::long::pieces_of;
use quorate_control::protocol::{Blob, Failure, Reply, Request, ValueDoc};
use quorate_control::session::Session;
use quorate_core::apps::artifact::{DIGEST_PREFIX, key_prefix};
use quorate_core::apps::definition::Definition;

use super::file;
use crate::cli::output::note;

/// A definition whose `artifact`, if it has one, is a digest.
pub(in crate::cli) struct Packed {
    pub(in crate::cli) definition: Definition,
    /// The artifact's key in the store and its contents, unless the file itself names a digest.
    upload: Option<(Blob, File)>,
}

impl Packed {
    /// Reads the definition file `path` and packs its artifact, without contacting a node. Warnings go
    /// to standard error.
    pub(in crate::cli) fn read(path: &Path) -> Result<Packed, Failure> {
        let mut definition = file::read(path)?;
        let artifact = definition.artifact.as_ref().filter(|it| !it.starts_with(DIGEST_PREFIX));
        let Some(artifact) = artifact else { return Ok(Packed { definition, upload: None }) };
        let source = path.parent().unwrap_or(path).join(artifact);
        check_data_paths(&source, &definition)?;
        let (archive, digest) = pack_to_file(&source)
            .map_err(|error| Failure::usage(format!("`artifact`: {error}")))?;
        definition.artifact = Some(format!("{DIGEST_PREFIX}{digest}"));
        let key = Blob(format!("{}{digest}", key_prefix(&definition.name)).into_bytes());
        Ok(Packed { definition, upload: Some((key, archive)) })
    }

    /// Stores the artifact, unless the store has it, and returns the definition.
    pub(in crate::cli) async fn upload(self, data: &Path) -> Result<Definition, Failure> {
        let Some((key, archive)) = self.upload else { return Ok(self.definition) };
        let mut session = Session::open_soon(data, true).await?;
        if !is_stored(&mut session, key.clone()).await {
            session.put_long(key, &mut pieces_of(archive)).await?;
        }
        session.close().await?;
        Ok(self.definition)
    }
}

fn pack_to_file(source: &Path) -> io::Result<(File, String)> {
    let mut archive = tempfile::tempfile().map_err(|error| {
        let folder = std::env::temp_dir();
        io::Error::other(format!("cannot write to {}: {error}. Set TMPDIR", folder.display()))
    })?;
    let digest = pack(source, BufWriter::new(&archive))?;
    archive.rewind()?;
    Ok((archive, digest))
}

/// Checks that a program that opens its data by a relative path gets the replicated files.
fn check_data_paths(source: &Path, definition: &Definition) -> Result<(), Failure> {
    for path in definition.linked_paths().filter(|_| definition.dir.is_none() && source.is_dir()) {
        let link = link_above(source, path.as_ref())
            .map_err(|error| Failure::usage(format!("`artifact`: {error}")))?;
        // A link that is itself a replicated path gets the warning below.
        let is_data = |link: &Path| definition.linked_paths().any(|it| link == Path::new(it));
        if let Some(link) = link.filter(|it| !is_data(it)) {
            return Err(Failure::usage(format!(
                "`{path}` would not be replicated, because `{}` is a link that leads out of the \
                 artifact: leave the link out, or replicate its target by its absolute path",
                link.display()
            )));
        }
        if !is_occupied(&source.join(path)) {
            continue;
        }
        note(&format!(
            "warning: the artifact has its own `{path}`, which is not replicated, and which each \
             deploy replaces. Leave it out, or give the program ${{QUORATE_FILES_1}} or \
             ${{QUORATE_DATABASE_MAIN}}"
        ));
    }
    Ok(())
}

/// Reads the whole blob, since a deploy is how its only copy is repaired.
async fn is_stored(session: &mut Session, key: Blob) -> bool {
    let Ok(Some(Reply::Item(item))) = session.last_reply(Request::Get { key }).await else {
        return false;
    };
    let ValueDoc::Register(reference) = item.value else { return false };
    session.last_reply(Request::GetLong { reference, from: 0, to: None }).await.is_ok()
}
