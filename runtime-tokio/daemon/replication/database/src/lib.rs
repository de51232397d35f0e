//! Captures, stores and restores the SQLite database of an unmodified program while the database is
//! in use.
//!
//! The program writes to an SQLite file in WAL mode as usual. A [`Capture`] tails the WAL, without
//! using SQLite or changing any data, and returns each group of commits as a [`Change`]. A
//! [`Folder`] stores changes, one per file, in a format that Litestream can also read. It also
//! makes snapshots and restores the database to any point in time. A [`struct@Copy`] is a database
//! file that follows the folder's newest state, so that a program can take over with it.
//!
//! | module | contents |
//! |---|---|
//! | `header`, `index`, `log` | SQLite's database header, WAL index and WAL, as SQLite documents them |
//! | `locks` | the file locks with which SQLite processes coordinate |
//! | `attached`, `survey`, `freelist` | the files of a database in use, with our locks on them; a full scan of its pages |
//! | `recovery` | the WAL of a database that no program has open |
//! | [`capture`], `change` | tailing the WAL; the resulting changes |
//! | [`ltx`] | the file format of a change |
//! | [`folder`], `plan`, `compaction` | stored changes; which of them lead to a given state; compaction and retention |
//! | `image`, `checksum` | page images; a checksum over all pages |
//! | [`copy`] | a database to which a folder's changes are applied |
//! | [`replica`] | the same without a folder, for callers that store the changes elsewhere |
//! | `page_diff`, `draft` | the pages in which another replica differs; sending most of them ahead |
//! | `folder_check` | verifying a folder's files |
//! | `writeback` | long writes without one long fsync |
//! | `history` | a point-in-time history that is recorded periodically |
//! | `prepare` | creating a database; switching one to WAL mode |
//! | `origin`, `backup` | whether a file was left by a program or is a backup; preparing a backup for use |
//!
//! **One process, one descriptor.** When a process closes any descriptor of a file, it loses all of
//! its POSIX locks on that file. A process that uses a database through SQLite must therefore not
//! also capture it: SQLite's locks would be released, and the database could be corrupted.
#![deny(missing_docs)]

mod attached;
mod backup;
pub mod capture;
mod change;
mod checksum;
mod compaction;
pub mod copy;
mod draft;
mod error;
pub mod folder;
mod folder_check;
mod freelist;
mod header;
mod history;
mod image;
mod index;
mod integrity;
mod locks;
mod log;
pub mod ltx;
mod offline_checksum;
mod open_file;
mod origin;
mod page_diff;
mod plan;
mod prepare;
mod recovery;
pub mod replica;
mod survey;
mod writeback;

pub use backup::copy_backup;
pub use capture::{Capture, Change, Reach};
pub use checksum::Captured;
pub use compaction::Retention;
pub use copy::Copy;
pub use draft::Draft;
pub use error::{Error, is_unreadable};
pub use folder::{Folder, Position, To};
pub use folder_check::FolderCheck;
pub use history::Past;
pub use integrity::find_corruption;
pub use offline_checksum::PartialChecksum;
pub use origin::{checksum_after, goes_on_from};
pub use page_diff::Gathered;
pub use prepare::create_empty;
pub use replica::{Pages, Replica};
pub use writeback::{PacedFile, evict_part};
