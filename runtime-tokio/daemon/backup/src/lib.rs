//! Backup repositories: where backups are stored, and in what format. What a backup contains is up to the caller.
//!
//! A backup is a list of *parts*, each a byte stream. Streams are cut into chunks at content-defined boundaries, and a
//! chunk is stored under its hash, so a repeated backup stores only the chunks that changed. Each
//! backup is still complete, and can be deleted by itself. In a chain of deltas, one corrupt link
//! would lose all later backups.
//!
//! ```text
//! chunks/HASH      a piece of a part, shared by all backups that contain it
//! backups/ID       a manifest: the parts of one backup, and their chunks
//! increments/ID.N  the Nth change to the databases of backup ID
//! locks/KIND-NONCE a backup or a garbage collection that is in progress
//! locks/condemned-… chunks that a garbage collection may be deleting
//! ```
//!
//! **The manifest is written last**, once all its chunks are durable. An interrupted backup therefore does not exist, and
//! has changed no earlier one. A single-file backup holds the same objects in sequence and is renamed into place.
//! `quorate_repository` decides when a backup is whole, and when a chunk may be deleted.
#![forbid(unsafe_code)]
#![deny(missing_docs)]

// The simulated operator runs this package on simulated sockets, threads and processes.
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio_util;

mod archive;
mod backend;
#[cfg(feature = "s3")]
mod bucket;
mod credentials;
mod envelope;
mod error;
mod folder;
mod host;
mod increments;
mod layout;
mod location;
mod lock;
mod manifest;
mod probe;
mod recovery_key;
mod repository;
mod retention;
mod verify;
mod writer;

#[cfg(feature = "s3")]
pub use bucket::Bucket;
pub use credentials::Credentials;
pub use envelope::Passphrase;
pub use error::Error;
pub use increments::{Increment, IncrementWriter};
pub use location::Location;
pub use location::check_spelling;
pub use manifest::{Contents, FileOwner, Manifest, Origin, Part, SavedImage};
pub use probe::Probe;
pub use recovery_key::RecoveryKey;
pub use repository::{Listing, PartReader, Repository};
pub use retention::{Collected, Retention};
pub use verify::Verifier;
pub use writer::{Committed, Writer};

/// Number of chunks that are read or written concurrently.
const IN_FLIGHT: usize = 8;

/// Runs disk or CPU work off the async threads.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|_| Error::Interrupted)?
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the system has a random source");
    bytes
}

/// Returns eight random hexadecimal digits.
fn nonce() -> String {
    format!("{:08x}", u32::from_le_bytes(random()))
}
