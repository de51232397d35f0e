//! Long socket paths, and the sockets that only Linux has.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::os::unix::net::SocketAddr as UnixAddr;
use std::path::{Path, PathBuf};

use crate::is_portable;

/// Number of names that are tried for a temporary directory.
const MAX_TEMP_NAMES: u32 = 10_000;
/// Name of the symbolic link inside such a directory.
const LINK: &str = "dir";

/// A short path to a directory whose own path is too long for a socket. Valid until it is dropped.
#[derive(Debug)]
pub struct ShortPath(Route);

#[derive(Debug)]
enum Route {
    /// Through `/proc`.
    Descriptor(File),
    /// Through a symbolic link in this private directory.
    Link(PathBuf),
}

impl ShortPath {
    /// Creates a short path to `directory`.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be opened, or if the portable variant cannot write to `/tmp`.
    pub fn to(directory: &Path) -> io::Result<ShortPath> {
        if is_portable() {
            return ShortPath::linked(directory);
        }
        Ok(ShortPath(Route::Descriptor(File::open(directory)?)))
    }

    fn linked(directory: &Path) -> io::Result<ShortPath> {
        let directory = directory.canonicalize()?;
        for number in 0..MAX_TEMP_NAMES {
            // `TMPDIR` is itself long on macOS.
            let home = PathBuf::from(format!("/tmp/quorate-{}-{number}", std::process::id()));
            match DirBuilder::new().mode(0o700).create(&home) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                created => created?,
            }
            let (link, short) = (home.join(LINK), ShortPath(Route::Link(home)));
            return symlink(directory, link).map(|()| short);
        }
        Err(io::Error::other("cannot create a temporary directory in /tmp"))
    }

    /// Returns the path of `file` in the directory, for use by this process.
    #[must_use]
    pub fn own(&self, file: &str) -> String {
        self.path("self", file)
    }

    /// Returns the path of `file` in the directory, for use by any process of this user.
    #[must_use]
    pub fn shared(&self, file: &str) -> String {
        self.path(&std::process::id().to_string(), file)
    }

    fn path(&self, process: &str, file: &str) -> String {
        match &self.0 {
            Route::Descriptor(open) => format!("/proc/{process}/fd/{}/{file}", open.as_raw_fd()),
            Route::Link(home) => format!("{}/{LINK}/{file}", home.display()),
        }
    }
}

impl Drop for ShortPath {
    fn drop(&mut self) {
        if let Route::Link(home) = &self.0 {
            // Best effort: a leftover link is harmless.
            let _ = fs::remove_file(home.join(LINK));
            let _ = fs::remove_dir(home);
        }
    }
}

/// Returns the address of a Unix socket in Linux's abstract namespace.
///
/// # Errors
///
/// Fails if the name is too long, and on other systems.
pub fn abstract_address(name: &[u8]) -> io::Result<UnixAddr> {
    #[cfg(target_os = "linux")]
    if !is_portable() {
        return <UnixAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    }
    let text = format!("the abstract socket @{} needs Linux", name.escape_ascii());
    Err(io::Error::new(io::ErrorKind::Unsupported, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_leads_to_the_directory_until_it_is_dropped() {
        let short = ShortPath::linked(Path::new(env!("CARGO_MANIFEST_DIR"))).unwrap();
        let path = PathBuf::from(short.shared("Cargo.toml"));
        assert!(path.is_file());
        drop(short);
        assert!(!path.exists());
    }
}
