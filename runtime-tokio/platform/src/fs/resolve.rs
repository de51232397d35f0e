//! Resolves paths one link at a time, and decides which links root may follow.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, open, openat2, readlinkat};
use nix::sys::stat::Mode;
use nix::unistd::geteuid;

use super::{Entry, LastLink};

/// Maximum number of symbolic links in one path, as in the kernel.
const MAX_LINKS: u32 = 40;
/// The flags of a handle that grants no access, and whose closing releases no lock.
const HANDLE: OFlag = OFlag::O_PATH.union(OFlag::O_NOFOLLOW).union(OFlag::O_CLOEXEC);
/// The mode bits that let other users than the owner write.
const SHARED: u32 = 0o022;

pub(super) fn is_needed() -> bool {
    geteuid().is_root()
}

pub(super) fn entry(path: &Path, last: LastLink) -> io::Result<Entry> {
    Resolver { links_left: MAX_LINKS }.entry(&std::path::absolute(path)?, last)
}

pub(super) fn inside(directory: &Path) -> io::Result<Entry> {
    let mut resolver = Resolver { links_left: MAX_LINKS };
    Ok(entry_in(resolver.directory(&std::path::absolute(directory)?)?, "."))
}

/// Refuses a file that another user may have put into `directory` in order to redirect root: a
/// device, a FIFO, or a hard link to someone else's file.
pub(super) fn check_file(directory: &File, file: &File) -> io::Result<()> {
    let directory = directory.metadata()?;
    if directory.uid() == 0 && directory.mode() & SHARED == 0 {
        return Ok(());
    }
    let file = file.metadata()?;
    let is_foreign = file.uid() == 0 || (directory.uid() != 0 && file.uid() != directory.uid());
    if file.is_dir() {
        Ok(())
    } else if !file.is_file() {
        Err(refusal("it is not a regular file: remove it".to_owned()))
    } else if file.nlink() > 1 && is_foreign {
        Err(refusal("it is a hard link to another user's file: replace it by a copy".to_owned()))
    } else {
        Ok(())
    }
}

fn refusal(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, message)
}

fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn entry_in(directory: File, name: impl AsRef<Path>) -> Entry {
    let path = path_of(&directory).join(name);
    Entry { directory: Some(directory), path }
}

fn handle(path: &Path, flags: OFlag) -> io::Result<File> {
    Ok(open(path, HANDLE | flags, Mode::empty())?.into())
}

struct Resolver {
    links_left: u32,
}

impl Resolver {
    /// Opens the directory at an absolute path.
    fn directory(&mut self, path: &Path) -> io::Result<File> {
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let how = OpenHow::new().flags(flags).resolve(ResolveFlag::RESOLVE_NO_SYMLINKS);
        match openat2(AT_FDCWD, path, how) {
            Ok(directory) => Ok(directory.into()),
            Err(error @ (Errno::ENOENT | Errno::ENOTDIR)) => Err(error.into()),
            // The path contains a symbolic link, or the kernel has no `openat2`.
            Err(_) => handle(self.entry(path, LastLink::Follow)?.path(), OFlag::O_DIRECTORY),
        }
    }

    fn entry(&mut self, path: &Path, last: LastLink) -> io::Result<Entry> {
        let name = path.components().next_back().map(Component::as_os_str);
        let (Some(parent), Some(name)) = (path.parent(), name) else {
            return Ok(entry_in(handle(path, OFlag::O_DIRECTORY)?, "."));
        };
        let entry = entry_in(self.directory(parent)?, name);
        if last == LastLink::Keep || !entry.path.is_symlink() {
            return Ok(entry);
        }
        // The owner and the target are read from one handle, so that they are of the same link.
        let link = handle(&entry.path, OFlag::empty())?;
        let found = link.metadata()?;
        if found.is_symlink() { self.follow(&entry, &link, &found, path) } else { Ok(entry) }
    }

    fn follow(&mut self, at: &Entry, link: &File, of: &Metadata, path: &Path) -> io::Result<Entry> {
        self.links_left = self.links_left.checked_sub(1).ok_or(Errno::ELOOP)?;
        let directory = directory_of(at);
        let target = fs::read_link(path_of(directory))?.join(readlinkat(link, "")?);
        let target = self.entry(&target, LastLink::Follow)?;
        let owners = [
            (!is_parent(&target)).then_some(directory_of(&target).metadata()?.uid()),
            target.path.symlink_metadata().ok().map(|it| it.uid()),
        ];
        // The owner of a directory can replace any link in it.
        for user in [of.uid(), directory.metadata()?.uid()] {
            if user != 0 && !owners.contains(&Some(user)) {
                return Err(refusal(format!(
                    "the user {user} controls the symbolic link {}, but not its target: remove \
                     the link, or configure the real path",
                    path.display()
                )));
            }
        }
        Ok(target)
    }
}

fn directory_of(entry: &Entry) -> &File {
    entry.directory.as_ref().expect("a resolved entry has a directory")
}

/// Returns whether the entry is `..`, which is not inside its directory.
fn is_parent(entry: &Entry) -> bool {
    entry.path.components().next_back() == Some(Component::ParentDir)
}
