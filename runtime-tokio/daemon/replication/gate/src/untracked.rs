//! Describes intercepted system calls that would write file data which directory replication cannot capture.
//! The host knows whether that file is replicated.

use std::ffi::{CStr, OsStr};
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::libc::{self, c_int};

use crate::system::{Call, Held};
use crate::{Access, Flush};

/// Returns `None` if the call is harmless, or if its file is not found.
pub(crate) fn describe(held: &Held) -> Option<Flush> {
    let (access, (base, name)) = match held.call() {
        Call::Open(flags) if held.argument(flags) as c_int & libc::O_ACCMODE != libc::O_RDONLY => {
            let directory = if flags == 1 { libc::AT_FDCWD } else { held.argument(0) as c_int };
            (Access::SynchronousWrite, named(held, directory, flags - 1)?)
        }
        Call::DurableWrite => (Access::SynchronousWrite, opened(held, 0)?),
        Call::Map => {
            // SQLite rebuilds this index from the WAL.
            let is_data =
                |(_, name): &(_, PathBuf)| !name.as_os_str().as_bytes().ends_with(b"-shm");
            (Access::Mapping, opened(held, 4).filter(is_data)?)
        }
        Call::SetAttribute { is_by_path } => {
            let file = if is_by_path { named(held, libc::AT_FDCWD, 0) } else { opened(held, 0) };
            (Access::Attribute(text(held, 1)?), file?)
        }
        _ => return None,
    };
    let mut options = File::options();
    options.read(true).custom_flags(libc::O_PATH | libc::O_DIRECTORY);
    let directory = options.open(base.join(name.parent()?)).ok()?;
    let real = fs::read_link(format!("/proc/self/fd/{}", directory.as_raw_fd())).ok()?;
    let found = directory.metadata().ok()?;
    let path = real.join(name.file_name()?);
    Some(Flush::Untracked { access, directory: (found.dev(), found.ino()), path })
}

/// Returns the string to which an argument points.
fn text(held: &Held, argument: usize) -> Option<Vec<u8>> {
    let mut bytes = [0; libc::PATH_MAX as usize];
    // The read may end early, at the end of the program's memory.
    let length = held.read_memory(held.argument(argument), &mut bytes).ok()?;
    Some(CStr::from_bytes_until_nul(&bytes[..length]).ok()?.to_bytes().to_vec())
}

/// Returns a directory, and the path in it of the file that an argument names.
fn named(held: &Held, directory: c_int, argument: usize) -> Option<(PathBuf, PathBuf)> {
    let name = text(held, argument)?;
    let name = Path::new(OsStr::from_bytes(&name));
    let process = PathBuf::from(format!("/proc/{}", held.thread()));
    Some(match name.strip_prefix("/") {
        Ok(relative) => (process.join("root"), relative.to_owned()),
        Err(_) if directory == libc::AT_FDCWD => (process.join("cwd"), name.to_owned()),
        Err(_) => (process.join(format!("fd/{directory}")), name.to_owned()),
    })
}

/// The same for an argument that is a descriptor, unless its file has no name any more.
fn opened(held: &Held, argument: usize) -> Option<(PathBuf, PathBuf)> {
    let process = PathBuf::from(format!("/proc/{}", held.thread()));
    let descriptor = process.join(format!("fd/{}", held.argument(argument) as c_int));
    fs::metadata(&descriptor).ok().filter(|it| it.nlink() > 0)?;
    let path = fs::read_link(descriptor).ok()?;
    Some((process.join("root"), path.strip_prefix("/").ok()?.to_owned()))
}
