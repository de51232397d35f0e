//! The errors of the file archive and its directories.

use std::io;
use std::path::{Path, PathBuf};

use quorate_replication::files::capture::TooManyEntries;

/// Why the directories and their archive cannot be kept equal.
#[derive(Debug, thiserror::Error)]
#[doc(hidden)]
#[non_exhaustive]
pub enum Error {
    #[error("cannot {0} {1}: {2}")]
    Io(&'static str, PathBuf, io::Error),
    #[error("`files`: cannot use {0} as a directory: {1}")]
    Directory(PathBuf, io::Error),
    #[error("cannot open {0}: {1}")]
    Open(PathBuf, rusqlite::Error),
    #[error("cannot use the file archive {0}: {1}")]
    Sqlite(PathBuf, rusqlite::Error),
    #[error("cannot use the file archive {0}: it has another format")]
    OtherFormat(PathBuf),
    #[error("cannot use the file archive {0}: a newer version wrote it: upgrade this node")]
    NewerFormat(PathBuf),
    #[error(
        "cannot use the file archive {0}: {1}: go back to an earlier state with \
         `quorate app restore`"
    )]
    Damaged(PathBuf, &'static str),
    #[error("cannot read {0}: check its disk")]
    Unreadable(PathBuf),
    #[error("{0} was mounted or unmounted while the program ran")]
    Remounted(PathBuf),
    #[error("{0} was linked to another directory while the program ran")]
    Relinked(PathBuf),
    #[error(
        "{0} was moved or replaced while it ran, so that database and the files return to their \
         replicated state: restore a backup after `quorate app stop`"
    )]
    DatabaseReplaced(PathBuf),
    #[error(
        "node {0:.10} has not finished replicating {1}: move the application there, or copy the \
         files to this node"
    )]
    ImportUnfinished(String, PathBuf),
    #[error("{0} {1}")]
    Refused(PathBuf, String),
    /// The reason that the progress callback has given.
    #[error("{0}")]
    Cancelled(String),
    #[error("cannot watch `files`: {0}")]
    Watch(io::Error),
    #[error(transparent)]
    TooManyEntries(#[from] TooManyEntries),
}

/// The released functions return text.
impl From<Error> for String {
    fn from(error: Error) -> String {
        error.to_string()
    }
}

/// Returns the function that describes a failure to do `action` to `path`.
pub(crate) fn failed(action: &'static str, path: &Path) -> impl Fn(io::Error) -> Error + Copy {
    move |error| Error::Io(action, path.to_owned(), error)
}
