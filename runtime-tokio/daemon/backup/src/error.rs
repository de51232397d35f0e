//! The error type of backup repositories.

use std::io;
use std::path::Path;

/// An error in reading or writing a backup repository.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The location or the passphrase is not usable as given.
    #[error("{0}")]
    Usage(String),
    /// There is no such repository or backup.
    #[error("{0}")]
    NotFound(String),
    /// The operation would be unsafe.
    #[error("{0}")]
    Refused(String),
    /// Stored bytes are not the ones that were written.
    #[error("the backup is damaged: {0}")]
    Damaged(String),
    /// The passphrase is wrong, missing, or given for an unencrypted backup.
    #[error("{0}")]
    Passphrase(&'static str),
    /// The disk or the object store failed.
    #[error("{0}")]
    Storage(String),
    /// The process is shutting down.
    #[error("the backup operation was interrupted")]
    Interrupted,
}

impl Error {
    /// Returns a function that converts an I/O error and adds the file's path.
    pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> Error + '_ {
        move |error| Error::Storage(format!("{}: {error}", path.display()))
    }
}
