//! Keeps an SQLite database, the *file archive*, equal to an application's directories, and extracts
//! them from it on another node. [`quorate_replication::files`] makes the decisions.
//!
//! | module | contents |
//! |---|---|
//! | `archiver` | the start, the captures and the shutdown |
//! | `archive`, `draft` | the database's format; its creation |
//! | `source`, `watch`, `mounts` | reading the directories; their change notifications |
//! | `history`, `logs`, `writers` | which parts of a file cannot have changed; who has it open for writing |
//! | `extract`, `quarantine` | making a directory equal to the archive; the files that are in the way |
//! | `databases` | whether one of the program's databases was replaced |
//! | `standby` | extracting ahead of a takeover, and verifying the result |
//! | `root`, `owners` | paths that cannot leave a directory; users and groups |
//! | `refusals`, `warnings`, `attributes` | what is refused, or only reported; extended attributes and ACLs |
//! | `memo` | what this node's directories had when the program last ran here |
//! | `error` | why any of this fails |
#![deny(missing_docs)]

mod archive;
mod archiver;
mod attributes;
mod config;
mod databases;
mod draft;
mod error;
mod extract;
mod history;
mod logs;
mod memo;
#[cfg(target_os = "linux")]
mod mounts;
#[cfg(all(test, target_os = "linux"))]
#[path = "../../../../../tests/harness/not_run.rs"]
mod not_run;
mod owners;
mod quarantine;
mod refusals;
mod root;
mod source;
mod standby;
#[cfg(all(test, target_os = "linux"))]
mod tests;
mod verify;
mod warnings;
#[cfg(target_os = "linux")]
mod watch;
#[cfg(not(target_os = "linux"))]
#[path = "watch_unsupported.rs"]
mod watch;
mod writers;

pub use archive::{count_entries, is_archive, mark_restored, used_bytes};
pub use archiver::Archiver;
pub use config::{Config, Progress};
pub use draft::Draft;
pub use draft::create_archive;
pub use error::Error;
pub use quarantine::latest_quarantine;
pub use refusals::Attempt;
pub use root::create_directory;
pub use standby::{StandbyCheck, extract_on_standby};
pub use verify::Verified;
