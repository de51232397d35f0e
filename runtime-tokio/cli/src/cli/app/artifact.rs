//! Reads a definition file with its artifact, and uploads that.

use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Seek};
use std::path::Path;

use quorate_app_host::artifact::{link_above, pack_selected};
use quorate_control::protocol::Failure;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::program::artifact::{DIGEST_PREFIX, key_prefix};

use crate::cli::output::note;
use crate::cli::remote::artifacts;
use archive::Format;

mod archive;
mod exclusions;

pub(in crate::cli) use exclusions::{Exclusions, IGNORE_FILE};

/// A definition whose `artifact`, if it has one, is a digest.
pub(in crate::cli) struct Packed {
    pub(in crate::cli) definition: Definition,
    /// The artifact's key in the store and its contents, unless the file itself names a digest.
    upload: Option<(String, File)>,
}

impl Packed {
    /// Packs the artifact of the definition that was read from `path`.
    pub(in crate::cli) fn of(definition: Definition, path: &Path) -> Result<Packed, Failure> {
        let artifact = definition.artifact.as_ref().filter(|it| !it.starts_with(DIGEST_PREFIX));
        let Some(artifact) = artifact else { return Ok(Packed::without_artifact(definition)) };
        let source = path.parent().unwrap_or(path).join(artifact);
        let (archive, digest) = pack_source(&source, &definition)?;
        Ok(Packed::of_archive(definition, archive, &digest))
    }

    pub(in crate::cli) fn without_artifact(definition: Definition) -> Packed {
        Packed { definition, upload: None }
    }

    /// Gives `definition` the artifact that `pack` writes. That returns its digest.
    pub(in crate::cli) fn with(
        definition: Definition,
        pack: impl FnOnce(BufWriter<&File>) -> io::Result<String>,
    ) -> Result<Packed, Failure> {
        let mut archive = tempfile::tempfile().map_err(|error| no_temporary_file(&error))?;
        let failed =
            |error: io::Error| Failure::usage(format!("cannot pack a mounted file: {error}"));
        let digest = pack(BufWriter::new(&archive)).map_err(failed)?;
        archive.rewind().map_err(failed)?;
        Ok(Packed::of_archive(definition, archive, &digest))
    }

    fn of_archive(mut definition: Definition, archive: File, digest: &str) -> Packed {
        definition.artifact = Some(format!("{DIGEST_PREFIX}{digest}"));
        let key = format!("{}{digest}", key_prefix(&definition.name));
        Packed { definition, upload: Some((key, archive)) }
    }

    /// Stores the artifact, unless the store has it, and returns the definition.
    pub(in crate::cli) async fn upload(self, data: &Path) -> Result<Definition, Failure> {
        let Some((key, archive)) = self.upload else { return Ok(self.definition) };
        artifacts::store(data, &self.definition.name, &key, archive).await?;
        Ok(self.definition)
    }
}

/// Returns the artifact for a file, a directory or an archive, and its digest.
fn pack_source(source: &Path, definition: &Definition) -> Result<(File, String), Failure> {
    if archive::has_other_format(source, definition) {
        note(&format!(
            "warning: {} is uploaded as one file. To have it extracted, use a .tar, .tar.gz or .zip",
            source.display()
        ));
    }
    let Some(format) = Format::of(source, definition) else {
        return pack_files(source, definition);
    };
    let extracted = tempfile::tempdir().map_err(|error| no_temporary_file(&error))?;
    format
        .extract(source, extracted.path())
        .map_err(|error| Failure::usage(format!("`artifact`: {}: {error}", source.display())))?;
    pack_files(extracted.path(), definition).map_err(|mut failure| {
        // The user does not know the temporary directory.
        let temporary = extracted.path().to_string_lossy();
        failure.message = failure.message.replace(&*temporary, &source.to_string_lossy());
        failure
    })
}

fn pack_files(source: &Path, definition: &Definition) -> Result<(File, String), Failure> {
    let exclusions = Exclusions::read(source)?;
    check_data_paths(source, definition, &exclusions)?;
    let mut archive = tempfile::tempfile().map_err(|error| no_temporary_file(&error))?;
    let mut select = |_: &Path, inside: &Path, metadata: &Metadata| {
        Ok(!exclusions.matches(inside, metadata.is_dir()))
    };
    let failed = |error: io::Error| Failure::usage(format!("`artifact`: {error}"));
    let digest = pack_selected(source, BufWriter::new(&archive), &mut select).map_err(failed)?;
    archive.rewind().map_err(failed)?;
    Ok((archive, digest))
}

fn no_temporary_file(error: &io::Error) -> Failure {
    let folder = std::env::temp_dir();
    Failure::usage(format!("`artifact`: cannot write to {}: {error}. Set TMPDIR", folder.display()))
}

/// Checks that a program that opens its data by a relative path gets the replicated files.
fn check_data_paths(
    source: &Path,
    definition: &Definition,
    exclusions: &Exclusions,
) -> Result<(), Failure> {
    for path in definition.linked_paths().filter(|_| definition.dir.is_none() && source.is_dir()) {
        let link = link_above(source, path.as_ref())
            .map_err(|error| Failure::usage(format!("`artifact`: {error}")))?;
        // A link that is itself a replicated path is refused below.
        let is_data = |link: &Path| definition.linked_paths().any(|it| link == Path::new(it));
        if let Some(link) = link.filter(|it| !is_data(it) && exclusions.leave_contents(source, it))
        {
            return Err(Failure::usage(format!(
                "`{path}` would not be replicated, because `{}` is a link that leads out of the \
                 artifact: leave the link out, or replicate its target by its absolute path",
                link.display()
            )));
        }
        if !exclusions.leave_contents(source, path.as_ref()) {
            continue;
        }
        return Err(Failure::usage(format!(
            "the artifact has its own `{path}`, so the program's writes there would not be \
                 replicated, and the next deploy would lose them: add the line `/{path}*` to \
                 `{IGNORE_FILE}`"
        )));
    }
    Ok(())
}
