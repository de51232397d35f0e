//! Paths that cannot leave a replicated directory. The node may run as root, and the program's user
//! can replace any entry by a symbolic link at any time.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::libc::{O_DIRECTORY, O_NOFOLLOW, O_NONBLOCK};
use nix::unistd::geteuid;
use quorate_replication::files::{Stamp, split};

use crate::error::{Error, failed};

/// Opens a directory without the permission to list it.
#[cfg(target_os = "linux")]
const SEARCH: i32 = nix::libc::O_PATH | O_DIRECTORY;
#[cfg(not(target_os = "linux"))]
const SEARCH: i32 = O_DIRECTORY;
/// Length of the first component of a path in the archive.
pub(crate) const KEY_BYTES: usize = 8;

fn open(path: &Path, flags: i32) -> io::Result<File> {
    File::options().read(true).custom_flags(flags).open(path)
}

/// Returns a path that leads to an open file, even if it has been renamed.
pub(crate) fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

pub(crate) fn nanoseconds(seconds: i64, fraction: i64) -> i64 {
    seconds.saturating_mul(1_000_000_000).saturating_add(fraction)
}

pub(crate) fn stamp(of: &Metadata) -> Stamp {
    Stamp {
        file: (of.dev(), of.ino()),
        length: of.len(),
        changed_ns: nanoseconds(of.ctime(), of.ctime_nsec()),
    }
}

/// Opens a directory, and creates it if it is missing. Follows only the symbolic links that belong
/// to root or to the node's user.
///
/// # Errors
///
/// Fails with a message for the operator.
pub fn create_directory(path: &Path) -> Result<File, String> {
    Ok(open_or_create(path)?)
}

fn open_or_create(path: &Path) -> Result<File, Error> {
    let mut is_parent_new = false;
    let descend = |parent: File, name: &OsStr| {
        if std::mem::take(&mut is_parent_new) {
            // The program's user must be able to pass through, whatever the node's umask.
            let mode = parent.metadata()?.mode() | 0o011;
            fs::set_permissions(path_of(&parent), fs::Permissions::from_mode(mode))?;
        }
        let next = path_of(&parent).join(name);
        match next.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                fs::create_dir(&next)?;
                is_parent_new = true;
            }
            Ok(link) if link.is_symlink() => {
                // The owner of the directory could exchange the link after this check.
                let owners = [link.uid(), parent.metadata()?.uid()];
                return match owners.iter().all(|it| [0, geteuid().as_raw()].contains(it)) {
                    true => open(&next, SEARCH),
                    false => Err(io::Error::other(
                        "another user controls a symbolic link in it: give its real path",
                    )),
                };
            }
            _ => {}
        }
        open(&next, SEARCH | O_NOFOLLOW)
    };
    let opened =
        open(Path::new("/"), SEARCH).and_then(|top| path.iter().skip(1).try_fold(top, descend));
    opened.map_err(|error| Error::Directory(path.to_owned(), error))
}

/// An open replicated directory.
#[derive(Debug)]
pub(crate) struct Root {
    /// The first component of its paths in the archive.
    pub(crate) key: Vec<u8>,
    pub(crate) path: PathBuf,
    /// The path from the definition, which may lead to `path` through symbolic links.
    declared: PathBuf,
    directory: File,
    /// The device and inode numbers of `directory`.
    pub(crate) id: (u64, u64),
}

/// A name in an open directory.
pub(crate) struct Location {
    pub(crate) parent: Arc<File>,
    /// Only the last component of this path can be a symbolic link.
    pub(crate) path: PathBuf,
}

/// An open directory, with its path in the archive.
pub(crate) type LastParent = Option<(Vec<u8>, Arc<File>)>;

fn is_invalid(name: &[u8]) -> bool {
    matches!(name, b"" | b"." | b"..")
}

impl Location {
    pub(crate) fn open(&self) -> io::Result<File> {
        open(&self.path, O_NOFOLLOW | O_NONBLOCK)
    }

    /// Works without the permission to list the directory.
    pub(crate) fn set_directory_mode(&self, mode: u32) -> io::Result<()> {
        let directory = open(&self.path, SEARCH | O_NOFOLLOW)?;
        fs::set_permissions(path_of(&directory), fs::Permissions::from_mode(mode))
    }
}

impl Root {
    pub(crate) fn open(name: &str, path: &Path) -> Result<Root, Error> {
        Root::with_key(
            blake3::hash(name.as_bytes()).to_hex().as_bytes()[..KEY_BYTES].to_vec(),
            path,
        )
    }

    fn with_key(key: Vec<u8>, path: &Path) -> Result<Root, Error> {
        let directory = open_or_create(path)?;
        let failed = failed("inspect", path);
        let id = stamp(&directory.metadata().map_err(failed)?).file;
        Ok(Root {
            key,
            path: path_of(&directory).read_link().map_err(failed)?,
            declared: path.to_owned(),
            directory,
            id,
        })
    }

    /// Opens the directory again if another one has replaced it. Returns whether it did.
    pub(crate) fn follow_replacement(&mut self) -> Result<bool, Error> {
        match self.path.symlink_metadata().map(|it| stamp(&it).file) {
            Ok((device, _)) if device != self.id.0 => Err(Error::Remounted(self.path.clone())),
            Ok(id) if id != self.id => {
                *self = Root::with_key(self.key.clone(), &self.declared)?;
                Ok(true)
            }
            _ if self.declared.canonicalize().is_ok_and(|it| it != self.path) => {
                Err(Error::Relinked(self.declared.clone()))
            }
            _ => Ok(false),
        }
    }

    /// Returns the real path of an entry, for messages and comparisons.
    pub(crate) fn real(&self, path: &[u8]) -> PathBuf {
        OsStr::from_bytes(&[self.path.as_os_str().as_bytes(), &path[KEY_BYTES..]].concat()).into()
    }

    pub(crate) fn locate(&self, path: &[u8]) -> io::Result<Location> {
        let mut names = path.split(|byte| *byte == b'/').map(OsStr::from_bytes);
        names.next();
        if names.clone().any(|name| is_invalid(name.as_bytes())) {
            return Err(io::Error::other("the archive has an invalid path"));
        }
        let last = names.next_back().unwrap_or(OsStr::new("."));
        let descend = |parent: File, name| open(&path_of(&parent).join(name), SEARCH | O_NOFOLLOW);
        let parent = names.try_fold(self.directory.try_clone()?, descend)?;
        Ok(Location { path: path_of(&parent).join(last), parent: Arc::new(parent) })
    }

    /// Like [`locate`](Self::locate), but reuses the directory of the last call if it is the same.
    pub(crate) fn locate_beside(&self, path: &[u8], last: &mut LastParent) -> io::Result<Location> {
        let Some((directory, name)) = split(path) else { return self.locate(path) };
        if let Some((_, parent)) = last.as_ref().filter(|(it, _)| it == directory)
            && !is_invalid(name)
        {
            let path = path_of(parent).join(OsStr::from_bytes(name));
            return Ok(Location { path, parent: Arc::clone(parent) });
        }
        let location = self.locate(path)?;
        *last = Some((directory.to_vec(), Arc::clone(&location.parent)));
        Ok(location)
    }
}
