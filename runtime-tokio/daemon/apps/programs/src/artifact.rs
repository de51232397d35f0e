//! An artifact's format: a tar archive without owners or times, so that equal files give an equal digest.

use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use quorate_core::apps::program::artifact::is_placeholder;
use tar::{Archive, Builder, EntryType, Header};

pub mod checksums;
pub mod placeholders;
mod virtualenv;
pub mod writes;

pub use writes::{is_occupied, link_above};

/// Maximum total size of an artifact's files, in bytes.
pub const MAX_BYTES: u64 = 4 << 30;
/// Maximum number of files and directories in an artifact.
pub const MAX_ENTRIES: u64 = 500_000;

/// Writes the file or directory `source` as an artifact, and returns its digest. The files become read-only, since a change
/// would be lost at the next start.
pub fn pack(source: &Path, archive: impl Write) -> io::Result<String> {
    pack_selected(source, archive, &mut |_, _, _| Ok(true))
}

/// Decides whether an entry belongs in an artifact, given its path on this machine and in the artifact.
pub type Select<'a> = dyn FnMut(&Path, &Path, &Metadata) -> io::Result<bool> + 'a;

/// Like [`pack`], but only with the entries that `select` accepts. A directory that it refuses is not read.
pub fn pack_selected(
    source: &Path,
    archive: impl Write,
    select: &mut Select<'_>,
) -> io::Result<String> {
    let mut packer = Packer::new(archive, select);
    packer.root = source.canonicalize().map_err(|error| at(source, &error))?;
    let metadata = fs::metadata(source).map_err(|error| at(source, &error))?;
    match source.file_name().filter(|_| !metadata.is_dir()) {
        // A download is not executable.
        Some(name) => packer.add(&source.canonicalize()?, name.as_ref(), true)?,
        None => packer.add_children(source, Path::new(""))?,
    }
    packer.finish()
}

/// Like [`pack_selected`], for several files and directories, each with its path in the artifact. `select`
/// is not asked about those themselves, and must refuse one that is inside another.
#[doc(hidden)]
pub fn pack_parts(
    parts: &[(&Path, &Path)],
    archive: impl Write,
    select: &mut Select<'_>,
) -> io::Result<String> {
    let mut packer = Packer::new(archive, select);
    for (source, inside) in parts {
        let source = source.canonicalize().map_err(|error| at(source, &error))?;
        let metadata = fs::metadata(&source).map_err(|error| at(&source, &error))?;
        packer.append(&source, inside, &metadata, false)?;
    }
    packer.finish()
}

struct Hashing<W>(W, blake3::Hasher);

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.0.write(bytes)?;
        self.1.update(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

struct Packer<'a, 'b, W: Write> {
    select: &'a mut Select<'b>,
    builder: Builder<Hashing<W>>,
    bytes: u64,
    entries: u64,
    /// The directory that becomes the artifact's top, or empty.
    root: PathBuf,
}

impl<'a, 'b, W: Write> Packer<'a, 'b, W> {
    fn new(archive: W, select: &'a mut Select<'b>) -> Packer<'a, 'b, W> {
        let builder = Builder::new(Hashing(archive, blake3::Hasher::new()));
        Packer { select, builder, bytes: 0, entries: 0, root: PathBuf::new() }
    }

    fn finish(self) -> io::Result<String> {
        let mut written = self.builder.into_inner()?;
        written.flush()?;
        Ok(written.1.finalize().to_string())
    }

    fn add_children(&mut self, directory: &Path, inside: &Path) -> io::Result<()> {
        let names =
            fs::read_dir(directory).and_then(|all| all.map(|it| Ok(it?.file_name())).collect());
        let mut names: Vec<_> = names.map_err(|error| at(directory, &error))?;
        names.sort();
        let mut names = names.iter().filter(|name| *name != ".git");
        names.try_for_each(|name| self.add(&directory.join(name), &inside.join(name), false))
    }

    /// Makes an absolute link at `inside` relative if it leads to one of the artifact's own files, because
    /// the other nodes do not have the directory from which it is packed.
    fn portable(&self, inside: &Path, target: PathBuf) -> PathBuf {
        let is_root = |it: &&Path| it.canonicalize().is_ok_and(|it| it == self.root);
        let root = target.ancestors().filter(|_| target.is_absolute()).find(is_root);
        let Some(own) = root.and_then(|root| target.strip_prefix(root).ok()) else { return target };
        let up = inside.components().skip(1).map(|_| Component::ParentDir);
        [Component::CurDir].into_iter().chain(up).chain(own.components()).collect()
    }

    fn add(&mut self, path: &Path, inside: &Path, is_program: bool) -> io::Result<()> {
        let failed = |error: io::Error| at(path, &error);
        let metadata = fs::symlink_metadata(path).map_err(failed)?;
        match (self.select)(path, inside, &metadata).map_err(failed)? {
            true => self.append(path, inside, &metadata, is_program),
            false => Ok(()),
        }
    }

    fn append(
        &mut self,
        path: &Path,
        inside: &Path,
        metadata: &Metadata,
        is_program: bool,
    ) -> io::Result<()> {
        let failed = |error: io::Error| at(path, &error);
        self.entries += 1;
        self.bytes += if metadata.is_file() { metadata.len() } else { 0 };
        if self.entries > MAX_ENTRIES || self.bytes > MAX_BYTES {
            let why =
                format!("an artifact can have {MAX_ENTRIES} files and 4 GiB: keep data out of it");
            return Err(failed(io::Error::other(why)));
        }
        let mut header = Header::new_gnu();
        header.set_mode(0o755);
        header.set_size(0);
        if metadata.is_dir() {
            header.set_entry_type(EntryType::Directory);
            self.builder.append_data(&mut header, inside, io::empty()).map_err(failed)?;
            self.add_children(path, inside)
        } else if metadata.is_symlink() {
            let target = self.portable(inside, fs::read_link(path).map_err(failed)?);
            if leaves(inside, &target) {
                return Err(failed(io::Error::other(
                    "this link leads out of the artifact: copy its target",
                )));
            }
            header.set_entry_type(EntryType::Symlink);
            self.builder.append_link(&mut header, inside, target).map_err(failed)
        } else if metadata.is_file() {
            let is_program = is_program || metadata.permissions().mode() & 0o111 != 0;
            header.set_mode(if is_program { 0o555 } else { 0o444 });
            if inside.components().count() > 1
                && let Some(script) = virtualenv::relocated(path, metadata).map_err(failed)?
            {
                header.set_size(script.len() as u64);
                return self
                    .builder
                    .append_data(&mut header, inside, script.as_bytes())
                    .map_err(failed);
            }
            header.set_size(metadata.len());
            let file = File::open(path).map_err(failed)?;
            self.builder
                .append_data(&mut header, inside, (&file).take(metadata.len()))
                .map_err(failed)?;
            let after = file.metadata()?;
            match after.len() == metadata.len() && after.modified()? == metadata.modified()? {
                true => Ok(()),
                false => Err(failed(io::Error::other("it changed while it was read: try again"))),
            }
        } else {
            Err(failed(io::Error::other("an artifact can have only files, directories and links")))
        }
    }
}

/// Returns whether a relative link at `inside` points above the artifact. An absolute link names a file
/// of the node's machine, such as an interpreter.
fn leaves(inside: &Path, target: &Path) -> bool {
    let step = |depth: usize, part| match part {
        Component::ParentDir => depth.checked_sub(1),
        Component::Normal(_) => Some(depth + 1),
        _ => Some(depth),
    };
    target.is_relative()
        && target.components().try_fold(inside.components().count() - 1, step).is_none()
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Extracts an artifact into the existing directory `into`. The files get the current time, so that
/// caches notice a new version.
pub fn unpack(archive: impl Read, into: &Path) -> io::Result<()> {
    let mut archive = Archive::new(archive);
    archive.set_preserve_mtime(false);
    // The library's message leaves out the cause.
    archive
        .unpack(into)
        .map_err(|error| io::Error::new(error.kind(), format!("{error}: {}", error.kind())))
}

/// A summary of an extracted artifact that shows whether a file was changed or deleted. Files that the
/// program adds, such as caches, do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Census {
    files: u64,
    bytes: u64,
    newest: SystemTime,
}

impl Census {
    pub fn of(directory: &Path) -> io::Result<Census> {
        Census::take(directory, None)
    }

    pub fn matches(self, directory: &Path) -> bool {
        Census::take(directory, Some(self.newest)).is_ok_and(|now| now == self)
    }

    /// Counts the files and links that were last modified at or before `until`.
    fn take(directory: &Path, until: Option<SystemTime>) -> io::Result<Census> {
        let mut census = Census { files: 0, bytes: 0, newest: SystemTime::UNIX_EPOCH };
        let mut left = vec![directory.to_owned()];
        while let Some(directory) = left.pop() {
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                let metadata = entry.metadata()?;
                let modified = metadata.modified()?;
                // The links to the program's data are added later, in place of placeholders.
                let may_change = is_placeholder(&entry.file_name().to_string_lossy())
                    || metadata.is_symlink() && entry.path().read_link()?.is_absolute();
                if metadata.is_dir() {
                    left.push(entry.path());
                } else if !may_change && until.is_none_or(|until| modified <= until) {
                    census.files += 1;
                    census.bytes += metadata.len();
                    census.newest = census.newest.max(modified);
                }
            }
        }
        Ok(census)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_absolute_link_to_an_own_file_works_on_another_machine() {
        let [build, node] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fs::create_dir(build.path().join("bin")).unwrap();
        fs::write(build.path().join("server"), "own").unwrap();
        let link = build.path().join("bin/current");
        std::os::unix::fs::symlink(build.path().join("server"), link).unwrap();
        let mut archive = Vec::new();
        pack(build.path(), &mut archive).unwrap();
        drop(build);
        unpack(&archive[..], node.path()).unwrap();
        assert_eq!(fs::read(node.path().join("bin/current")).unwrap(), b"own");
    }

    #[test]
    fn a_census_notices_changed_and_deleted_files_but_not_new_ones() {
        let home = tempfile::tempdir().unwrap();
        let write = |name: &str, at_s: u64| {
            let file = File::create(home.path().join(name)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(at_s)).unwrap();
        };
        fs::create_dir(home.path().join("lib")).unwrap();
        write("main", 2);
        write("lib/module", 1);
        let census = Census::of(home.path()).unwrap();
        write("lib/cache", 3);
        assert!(census.matches(home.path()));
        write("lib/module", 3);
        assert!(!census.matches(home.path()));
        fs::remove_file(home.path().join("lib/module")).unwrap();
        assert!(!census.matches(home.path()));
    }
}
