//! Errors of databases and folders, with messages that suggest a fix.

use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;

/// An error in capturing, storing or restoring a database.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum Error {
    /// The database has not been created yet.
    #[error("{} does not exist or is empty", .0.display())]
    Missing(PathBuf),
    /// The file is not an SQLite database.
    #[error("{} is not an SQLite database, or it is encrypted", .0.display())]
    NotADatabase(PathBuf),
    /// The database is not in WAL mode.
    #[error(
        "{} is not in WAL mode, so its commits cannot be captured; run `sqlite3 {} 'PRAGMA \
         journal_mode=WAL'` once, while no program has it open",
        .0.display(), quoted(.0)
    )]
    NotWal(PathBuf),
    /// The database is corrupt, and SQLite could not read it either.
    #[error(
        "{} is damaged: {what}; `sqlite3 {} .recover | sqlite3 repaired.db` saves what can be read, or restore it from a \
         backup",
        path.display(), quoted(path)
    )]
    Damaged { path: PathBuf, what: String },
    /// Another process holds a long-lived lock on the database.
    #[error("{} is locked: {what}", path.display())]
    Locked { path: PathBuf, what: &'static str },
    /// A replica was modified externally.
    #[error("{} has changed since Quorate last wrote to it: another process modified it, or the disk is corrupt", .0.display())]
    Changed(PathBuf),
    /// The file was removed or replaced while a program had it open.
    #[error("{} was removed or replaced while its program had it open", .0.display())]
    Replaced(PathBuf),
    /// A change file in a folder is unusable.
    #[error("the backup file {} cannot be used: {what}", path.display())]
    BadChange { path: PathBuf, what: String },
    /// A folder does not have the changes that lead to the requested state.
    #[error("{} has no changes that lead to {wanted}{}", folder.display(), earliest(.from))]
    NotKept { folder: PathBuf, wanted: String, from: Option<u64> },
    /// The database's checksum after a change differs from the captured one.
    #[error("{} has the wrong checksum after change {txid}", path.display())]
    Differs { path: PathBuf, txid: u64 },
    /// The destination exists, and is not overwritten.
    #[error("{} already exists; restore to another path, or move it away together with its -wal and -shm files", .0.display())]
    Exists(PathBuf),
    /// An I/O operation failed.
    #[error("cannot {doing} {}: {error}", path.display())]
    Io { doing: &'static str, path: PathBuf, error: io::Error },
}

impl Error {
    pub(crate) fn truncated(path: &Path) -> Error {
        let what = "it is shorter than its header specifies".to_owned();
        Error::Damaged { path: path.to_owned(), what }
    }
}

/// Returns whether an I/O error means that stored data cannot be read back: a bad sector, a checksum
/// error of the file system, or a directory in a file's place.
#[must_use]
pub fn is_unreadable(error: &io::Error) -> bool {
    /// `EUCLEAN`, with which Linux file systems report corrupt metadata.
    const CORRUPT_METADATA: i32 = 117;
    let codes = [Errno::EIO as i32, Errno::EBADMSG as i32, Errno::EISDIR as i32, CORRUPT_METADATA];
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

fn earliest(from: &Option<u64>) -> String {
    from.map_or_else(String::new, |from| format!("; its earliest state is change {from}"))
}

/// Quotes a path for a shell.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+=:,@".contains(&byte);
    if !text.starts_with('-') && text.bytes().all(plain) {
        return text;
    }
    // A path that starts with a dash would be parsed as an option.
    let text = if text.starts_with('-') { format!("./{text}") } else { text };
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Adds the operation and the path to an I/O error.
pub(crate) trait IoContext<T> {
    fn doing(self, doing: &'static str, path: &Path) -> Result<T, Error>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn doing(self, doing: &'static str, path: &Path) -> Result<T, Error> {
        self.map_err(|error| Error::Io { doing, path: path.to_owned(), error })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_can_be_pasted() {
        let cases = [
            ("/var/lib/shop/main.db", "/var/lib/shop/main.db"),
            ("/home/ann/my data.db", "'/home/ann/my data.db'"),
            ("it's.db", r"'it'\''s.db'"),
            ("-x.db", "'./-x.db'"),
        ];
        for (path, expected) in cases {
            assert_eq!(quoted(Path::new(path)), expected);
        }
    }
}
