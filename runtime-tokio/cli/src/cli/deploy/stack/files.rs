//! Packs what a project's services mount from beside its Compose file.

use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use quorate_app_host::artifact::pack_parts;
use quorate_control::protocol::Failure;
use quorate_core::apps::artifact::is_placeholder;
use quorate_stack::{Draft, Permissions, Place, Project, Source};
use quorate_units::format_size;

use crate::cli::app::artifact::{Exclusions, Findings, IGNORE_FILE, Packed};
use crate::cli::output::note;

/// A writable directory with more than this is taken for a program's data, and not for its settings.
const MAX_WRITABLE_BYTES: u64 = 16 << 20;
const MAX_WRITABLE_FILES: u64 = 10_000;

/// Why a writable source seems to hold data.
#[derive(Debug, thiserror::Error)]
enum NotSettings {
    #[error("{0}: {1}")]
    Unreadable(PathBuf, io::Error),
    #[error("{0} is a socket, a pipe or a device")]
    Special(PathBuf),
    #[error("it has more than {} or {MAX_WRITABLE_FILES} files", format_size(MAX_WRITABLE_BYTES))]
    TooLarge,
}

struct Selection<'a> {
    directory: &'a Path,
    exclusions: Exclusions,
    sources: &'a [Source],
}

/// Returns the definition with its artifact, and the project, which lists what that has. `has_data` tells
/// whether a place gets its data in another way.
pub(super) fn pack(
    draft: Draft,
    directory: &Path,
    has_data: &dyn Fn(&String) -> bool,
) -> Result<(Packed, Project), Failure> {
    let Draft { definition, mut project, sources, .. } = draft;
    let selection =
        Selection { directory, exclusions: Exclusions::read(directory)?, sources: &sources };
    let mut parts: Vec<(&Path, &Path)> = Vec::new();
    for source in &sources {
        let Some(metadata) = selection.examine(source, has_data(&source.place))? else { continue };
        if let Some(Place::Beside { shipped, .. }) = project.places.get_mut(&source.place) {
            *shipped = Some(Permissions::of(&metadata));
        }
        parts.push((&source.path, source.place.as_ref()));
    }
    if parts.is_empty() {
        return Ok((Packed::without_artifact(definition), project));
    }
    // The packer's own paths have their links resolved, so an entry is identified by its place.
    let mut findings = Findings::default();
    let mut select = |path: &Path, inside: &Path, metadata: &Metadata| {
        let above = sources
            .iter()
            .rev()
            .find_map(|it| Some(it.path.join(inside.strip_prefix(&it.place).ok()?)));
        let is_included = above.is_some_and(|path| selection.includes(&path, metadata.is_dir()));
        let permissions = Permissions::of(metadata);
        if is_included && metadata.is_file() {
            findings.examine(path, inside, metadata.len())?;
            if permissions.mode & 0o004 == 0 {
                project.private.insert(inside.to_owned(), permissions);
            }
        }
        Ok(is_included)
    };
    let packed = Packed::with(definition, |archive| pack_parts(&parts, archive, &mut select))?;
    findings.warning().iter().for_each(|line| note(line));
    Ok((packed, project))
}

impl Selection<'_> {
    fn is_ignored(&self, path: &Path, is_directory: bool) -> bool {
        let Ok(inside) = path.strip_prefix(self.directory) else { return false };
        let mut named = inside.ancestors().filter(|it| it.file_name().is_some());
        named.any(|it| self.exclusions.matches(it, is_directory || it != inside))
    }

    /// Returns whether `path` belongs to the source above it.
    fn includes(&self, path: &Path, is_directory: bool) -> bool {
        !self.is_ignored(path, is_directory) && self.sources.iter().all(|it| it.path != path)
    }

    /// Returns the source's metadata if it is to be packed.
    fn examine(&self, source: &Source, has_data: bool) -> Result<Option<Metadata>, Failure> {
        let Source { path, shown, is_writable, .. } = source;
        let metadata = match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // Compose would create a directory too, which is rarely meant for a read-only mount.
                if !is_writable {
                    note(&format!(
                        "note: {shown} does not exist, so it is mounted as an empty directory"
                    ));
                }
                return Ok(None);
            }
            found => found.map_err(|error| crate::cli::input::unreadable(path, &error))?,
        };
        if self.is_ignored(path, metadata.is_dir()) {
            return Ok(None);
        }
        if !is_writable {
            return Ok(Some(metadata));
        }
        match self.measure(path) {
            Ok(0) => Ok(None),
            Ok(_) => Ok(Some(metadata)),
            Err(_) if has_data => Ok(None),
            Err(why) => Err(Failure::usage(format!(
                "{shown} seems to have the data of a project that has run here ({why}). To move that in, run \
                 this command with `--take-over` on the node that has it. To begin without it, add the line \
                 `{}` to `{IGNORE_FILE}`. If no service writes to it, mount it with `:ro`",
                shown.trim_start_matches('.')
            ))),
        }
    }

    /// Returns the number of files in a writable source, or why they are not settings.
    fn measure(&self, top: &Path) -> Result<u64, NotSettings> {
        let mut left = vec![top.to_owned()];
        let mut files = 0;
        let mut bytes = 0;
        while let Some(path) = left.pop() {
            let unreadable = |error| NotSettings::Unreadable(path.clone(), error);
            let found = if path == top { fs::metadata(&path) } else { fs::symlink_metadata(&path) };
            let found = found.map_err(unreadable)?;
            if path != top && (!self.includes(&path, found.is_dir()) || path.ends_with(".git")) {
                continue;
            }
            if found.is_dir() {
                for entry in fs::read_dir(&path).map_err(unreadable)? {
                    left.push(entry.map_err(unreadable)?.path());
                }
                continue;
            }
            if !found.is_file() && !found.is_symlink() {
                return Err(NotSettings::Special(path));
            }
            if found.is_file() {
                fs::File::open(&path).map_err(unreadable)?;
            }
            files +=
                u64::from(!is_placeholder(&path.file_name().unwrap_or_default().to_string_lossy()));
            bytes += found.len();
            if bytes > MAX_WRITABLE_BYTES || files > MAX_WRITABLE_FILES {
                return Err(NotSettings::TooLarge);
            }
        }
        Ok(files)
    }
}
