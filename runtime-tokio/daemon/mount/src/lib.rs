//! Shows a store as files, through FUSE. See `docs/guides/mount.md`.
//!
//! The mount is a client of the node's control socket. It keeps no copy of the store: each lookup
//! asks the node, and the kernel caches the answer briefly. A cached tree, fed by a watch, would
//! make its memory grow with the store.
//!
//! - `names`: keys as paths.
//! - `store`: requests to the node.
//! - `view`: the files and directories that the keys stand for; `metadata` has their modes and times.
//! - `inodes`: the files that the kernel knows; `contents` has the bytes of the open ones.
//! - `files`, `directories`: the operations; `fuse` connects them to the kernel.
#![cfg(target_os = "linux")]
#![deny(missing_docs)]

mod contents;
mod directories;
mod files;
mod fuse;
mod inodes;
mod metadata;
mod names;
mod store;
mod versions;
mod view;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use fuser::{Config, Errno, MountOption, SessionUnmounter};
use quorate_control::protocol::{Code, Failure};
use quorate_control::session::Session;
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, spawn_blocking};

type Result<T, E = Errno> = std::result::Result<T, E>;

/// A mounted store.
#[derive(Debug)]
pub struct Mount {
    unmounter: SessionUnmounter,
    serving: JoinHandle<io::Result<()>>,
}

impl Mount {
    /// Mounts the store whose directory is `data` on the empty directory `at`.
    ///
    /// # Errors
    ///
    /// Fails if the node is not running, `at` is unsuitable, or FUSE is unavailable.
    pub async fn start(data: &Path, at: &Path, read_only: bool) -> Result<Mount, Failure> {
        check_mount_point(data, at)?;
        let session = Session::open_soon(data, true).await?;
        let store = store::Store::new(data.to_owned(), Handle::current(), session);
        let mut config = Config::default();
        config.mount_options = vec![
            MountOption::FSName(quorate_control::mounts::source(data)),
            MountOption::Subtype("quorate".into()),
            MountOption::DefaultPermissions,
            if read_only { MountOption::RO } else { MountOption::RW },
        ];
        let mounted = fuser::Session::new(fuse::Fuse::new(store), at, &config);
        let mut session = mounted.map_err(|error| {
            let advice = "FUSE needs access to /dev/fuse and, except for root, the package fuse3";
            Failure::new(Code::Failed, format!("cannot mount {}: {error}. {advice}", at.display()))
        })?;
        Ok(Mount {
            unmounter: session.unmount_callable(),
            serving: spawn_blocking(move || session.run()),
        })
    }

    /// Detaches the mount. Files that are open stay usable until they are closed.
    ///
    /// # Errors
    ///
    /// Fails if the kernel or `fusermount3` refuses.
    pub fn unmount(&mut self) -> io::Result<()> {
        self.unmounter.unmount()
    }

    /// Waits until the store is unmounted, and no file is open. It can be cancelled.
    ///
    /// # Errors
    ///
    /// Fails if the connection to the kernel has failed.
    pub async fn ended(&mut self) -> io::Result<()> {
        (&mut self.serving).await?
    }
}

fn check_mount_point(data: &Path, at: &Path) -> Result<(), Failure> {
    let refuse = |code, why: &str| Err(Failure::new(code, format!("{} {why}", at.display())));
    let is_empty = match fs::read_dir(at) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return refuse(Code::NotFound, "does not exist: create an empty directory there");
        }
        Err(error) if error.kind() == ErrorKind::NotConnected => {
            let why = "has a mount whose process has died: remove it with `fusermount3 -u`";
            return refuse(Code::Refused, why);
        }
        Err(error) => return refuse(Code::Refused, &format!("cannot be a mount point: {error}")),
    };
    // The node would wait for the mount, which waits for the node.
    if let (Ok(at), Ok(data)) = (at.canonicalize(), data.canonicalize())
        && at.starts_with(data)
    {
        return refuse(Code::Refused, "is in the node's data directory: choose another directory");
    }
    match is_empty {
        true => Ok(()),
        false => refuse(Code::Refused, "is not empty, and a mount would hide its files"),
    }
}
