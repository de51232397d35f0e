//! The record of the containers that an application has on this machine, which outlive its program so that
//! a restart [keeps](quorate_core::apps::program::backend::retention) them.
//!
//! The record's file is locked while a proxy runs the containers, and while they are removed. It is empty if
//! there are none.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_platform::fs;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const FILE: &str = "containers";
/// Interval between two attempts to get the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The known state of an application's containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    pub(super) is_stack: bool,
    /// The fencing token under which they last ran. Unset once they must not run again.
    pub token: Option<u64>,
}

/// Returns the record of the application in `folder`.
#[must_use]
pub fn read(folder: &Path) -> Option<Kept> {
    serde_json::from_slice(&fs::read(folder.join(FILE)).ok()?).ok()
}

/// Makes the application in `folder` start from new containers, because its data is no longer what the
/// present ones have seen.
pub fn discard(folder: &Path) {
    let Some(kept) = read(folder) else { return };
    let written = open(folder).and_then(|file| write(&file, Some(Kept { token: None, ..kept })));
    if let Err(error) = written {
        tracing::warn!(folder = %folder.display(), %error, "cannot mark an application's containers as outdated");
    }
}

fn open(folder: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    fs::open_with(&options, folder.join(FILE))
}

fn write(file: &File, kept: Option<Kept>) -> io::Result<()> {
    let bytes = kept.map(|it| serde_json::to_vec(&it)).transpose()?.unwrap_or_default();
    file.write_all_at(&bytes, 0)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_data()
}

/// The right to change an application's containers.
#[derive(Debug)]
pub struct Record {
    file: File,
    pub(super) folder: PathBuf,
}

impl Record {
    /// Fails with [`ErrorKind::WouldBlock`] while a program runs the containers.
    pub fn try_lock(folder: &Path) -> io::Result<Record> {
        let file = open(folder)?;
        match file.try_lock() {
            Ok(()) => Ok(Record { file, folder: folder.to_owned() }),
            Err(TryLockError::WouldBlock) => Err(ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    pub(super) async fn lock(folder: &Path) -> io::Result<Record> {
        loop {
            match Record::try_lock(folder) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => sleep(POLL_INTERVAL).await,
                locked => return locked,
            }
        }
    }

    /// Returns whether the containers that exist may run again.
    pub(super) fn is_current(&self) -> bool {
        read(&self.folder).is_some_and(|it| it.token.is_some())
    }

    /// Records that `definition` runs from now on. It must have the program's complete environment.
    pub(super) fn begin(&self, definition: &Definition) -> io::Result<()> {
        let token = definition.env.get("QUORATE_TOKEN").and_then(|it| it.parse().ok());
        let kept = Kept { is_stack: definition.stack.is_some(), token: Some(token.unwrap_or(0)) };
        write(&self.file, Some(kept))
    }

    /// Records that the containers are gone.
    pub(super) fn clear(&self) -> io::Result<()> {
        write(&self.file, None)
    }
}
