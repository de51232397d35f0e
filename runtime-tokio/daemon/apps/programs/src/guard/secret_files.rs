//! Deletes the files of a program's secrets if its node has died, and so cannot.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;

use nix::unistd::{UnlinkatFlags, unlinkat};

use crate::private::SECRETS;

/// The files that existed when the program started. Their directory is held open, because a restarted
/// node creates a new one under the same name.
pub(super) struct SecretFiles {
    directory: File,
    names: Vec<OsString>,
}

impl SecretFiles {
    /// Fails if the application has no `secret_files`.
    pub(super) fn open() -> io::Result<SecretFiles> {
        let directory = quorate_platform::fs::open_no_follow(File::options().read(true), SECRETS)?;
        let names = fs::read_dir(SECRETS)?.map(|entry| Ok(entry?.file_name()));
        Ok(SecretFiles { directory, names: names.collect::<io::Result<_>>()? })
    }

    pub(super) fn remove(&self) {
        for name in &self.names {
            // The node's next start deletes what remains, and reports a failure.
            let _ = unlinkat(&self.directory, name.as_os_str(), UnlinkatFlags::NoRemoveDir);
        }
    }
}
