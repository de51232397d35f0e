//! File operations for directories in which another user's program can create links.
//!
//! A node that runs as root must not be led out of such a directory. These functions resolve a path
//! to a directory handle first, and then act on one name in it. A symbolic link is followed only if
//! root alone controls it, or if it leads to something that its controlling user owns anyway.
//!
//! Without root, or without Linux, the node has no rights that a program lacks, and each function is
//! the one in [`std::fs`].
#![allow(
    clippy::missing_errors_doc,
    reason = "the errors are those of `std::fs`, and refused links"
)]

use std::fs as unchecked;
// `metadata` does follow links. It reads no contents, and each commit calls it several times.
pub use std::fs::{
    DirEntry, File, Metadata, OpenOptions, Permissions, TryLockError, metadata, read_dir,
};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;

#[cfg(target_os = "linux")]
mod resolve;
#[cfg(all(test, target_os = "linux"))]
mod tests;

/// Whether a link in the last component of a path is resolved too.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LastLink {
    Follow,
    Keep,
}

/// A name in an open directory. It stays in that directory, whatever is renamed above it.
#[derive(Debug)]
pub struct Entry {
    /// `None` if paths need no checks.
    directory: Option<File>,
    path: PathBuf,
}

impl Entry {
    /// Resolves all of `path` except its last component.
    pub fn of(path: impl AsRef<Path>) -> io::Result<Entry> {
        Entry::resolve(path.as_ref(), LastLink::Keep)
    }

    /// Resolves a directory, for use as a working directory.
    pub fn inside(directory: impl AsRef<Path>) -> io::Result<Entry> {
        #[cfg(target_os = "linux")]
        if resolve::is_needed() {
            return resolve::inside(directory.as_ref());
        }
        Ok(Entry { directory: None, path: directory.as_ref().to_owned() })
    }

    /// Returns a path to the entry that is valid while this value exists.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    #[cfg_attr(not(target_os = "linux"), allow(unused_variables, clippy::unnecessary_wraps))]
    fn resolve(path: &Path, last: LastLink) -> io::Result<Entry> {
        #[cfg(target_os = "linux")]
        if resolve::is_needed() {
            return resolve::entry(path, last);
        }
        Ok(Entry { directory: None, path: path.to_owned() })
    }

    fn open(&self, options: &OpenOptions) -> io::Result<File> {
        // Opening a FIFO would block.
        let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let file = options.clone().custom_flags(flags.bits()).open(&self.path)?;
        #[cfg(target_os = "linux")]
        if let Some(directory) = &self.directory {
            resolve::check_file(directory, &file)?;
        }
        Ok(file)
    }
}

/// Opens a file with `options`, which must not truncate it: the file is checked once it is open.
pub fn open_with(options: &OpenOptions, path: impl AsRef<Path>) -> io::Result<File> {
    match Entry::resolve(path.as_ref(), LastLink::Follow)? {
        Entry { directory: None, path } => options.open(path),
        entry => entry.open(options),
    }
}

/// Like [`open_with`], but fails if the file is a symbolic link, even one of root.
pub fn open_no_follow(options: &OpenOptions, path: impl AsRef<Path>) -> io::Result<File> {
    Entry::of(path)?.open(options)
}

/// Opens a file or a directory for reading.
pub fn open(path: impl AsRef<Path>) -> io::Result<File> {
    open_with(File::options().read(true), path)
}

/// Opens a file for reading and writing, and empties it. A new file is private.
pub fn create(path: impl AsRef<Path>) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let file = open_with(&options, path)?;
    file.set_len(0)?;
    Ok(file)
}

/// Creates a private file that must not exist yet.
pub fn create_new(path: impl AsRef<Path>) -> io::Result<File> {
    open_no_follow(File::options().read(true).write(true).create_new(true).mode(0o600), path)
}

/// Returns a file's metadata, or `None` if there is no such file. Unlike [`Path::exists`], it fails
/// for a file that cannot be examined. The error names the file.
pub fn lookup(path: impl AsRef<Path>) -> io::Result<Option<Metadata>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match metadata(&path) {
        Ok(found) => Ok(Some(found)),
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        Err(error) => {
            let message = format!("cannot examine {}: {error}", path.as_ref().display());
            Err(io::Error::new(error.kind(), message))
        }
    }
}

/// Returns whether a file exists and is not empty. It fails like [`lookup`].
pub fn has_contents(path: impl AsRef<Path>) -> io::Result<bool> {
    Ok(lookup(path)?.is_some_and(|file| file.len() > 0))
}

/// Returns the contents of a file.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    io::Read::read_to_end(&mut open(path)?, &mut bytes)?;
    Ok(bytes)
}

/// Returns the text of a file.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    io::read_to_string(open(path)?)
}

/// Replaces the contents of a file. A new file is private.
pub fn write(path: impl AsRef<Path>, contents: impl AsRef<[u8]>) -> io::Result<()> {
    create(path)?.write_all(contents.as_ref())
}

/// Waits for a write to the disk that has `directory`, without changing its contents.
pub fn write_through(directory: &Path) -> io::Result<()> {
    let directory = open(directory)?;
    let touched =
        directory.set_times(unchecked::FileTimes::new().set_accessed(std::time::SystemTime::now()));
    directory.sync_all().and(touched)
}

/// Returns the rights of a file's group, if it has an access control list. The group bits of its mode
/// are then only the list's mask.
#[must_use]
pub fn group_rights(path: &Path) -> Option<u32> {
    const GROUP_TAG: u8 = 0x04;
    // A version, and then eight bytes for each entry.
    let mut list = [0; 4_096];
    let length = rustix::fs::lgetxattr(path, "system.posix_acl_access", &mut list).ok()?;
    let mut entries = list.get(4..length)?.as_chunks::<8>().0.iter();
    entries.find(|entry| entry[0] == GROUP_TAG).map(|entry| u32::from(entry[2] & 0o7))
}

/// Returns the path of an existing file without symbolic links.
pub fn canonicalize(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    let path = path.as_ref();
    let entry = Entry::resolve(path, LastLink::Follow)?;
    match (&entry.directory, entry.path.parent(), entry.path.file_name()) {
        // The name may have become a link since, which is checked when the result is used.
        (Some(_), Some(directory), Some(name)) if !entry.path.is_dir() => {
            unchecked::symlink_metadata(&entry.path)?;
            Ok(unchecked::read_link(directory)?.join(name))
        }
        (Some(_), ..) => unchecked::canonicalize(Entry::inside(path)?.path()),
        (None, ..) => unchecked::canonicalize(path),
    }
}

/// Sets the mode of a file or a directory.
pub fn set_permissions(path: impl AsRef<Path>, permissions: Permissions) -> io::Result<()> {
    match Entry::resolve(path.as_ref(), LastLink::Follow)? {
        Entry { directory: None, path } => unchecked::set_permissions(path, permissions),
        entry => entry.open(File::options().read(true))?.set_permissions(permissions),
    }
}

/// Renames a file or a directory. A symbolic link is itself renamed or replaced.
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    let from = Entry::of(from)?;
    unchecked::rename(from.path(), Entry::of(to)?.path())
}

/// Gives a file another name.
pub fn hard_link(original: impl AsRef<Path>, link: impl AsRef<Path>) -> io::Result<()> {
    let original = Entry::of(original)?;
    unchecked::hard_link(original.path(), Entry::of(link)?.path())
}

/// Removes a file or a symbolic link.
pub fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    unchecked::remove_file(Entry::of(path)?.path())
}

/// Removes a directory with its contents, and follows no link in it.
pub fn remove_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    unchecked::remove_dir_all(Entry::of(path)?.path())
}

/// Creates a directory and its missing parents.
pub fn create_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    create_directories(path.as_ref(), 0o777)
}

/// Like [`create_dir_all`], but the new directories are private.
pub fn create_private_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    create_directories(path.as_ref(), 0o700)
}

fn create_directories(path: &Path, mode: u32) -> io::Result<()> {
    match metadata(path) {
        Ok(found) if found.is_dir() => return Ok(()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        create_directories(parent, mode)?;
    }
    match unchecked::DirBuilder::new().mode(mode).create(Entry::of(path)?.path()) {
        // Another thread has created it.
        Err(_) if metadata(path).is_ok_and(|found| found.is_dir()) => Ok(()),
        created => created,
    }
}
