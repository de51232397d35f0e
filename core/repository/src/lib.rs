//! How backups and prunes share a repository. See `docs/protocols/repository.md`.
//!
//! Safety depends on no clock and no lock. Each side writes first, and then reads the other's writes:
//!
//! - A backup writes its manifest. It succeeds if none of its chunks is then condemned or missing.
//! - A prune condemns chunks. It deletes those that no manifest then refers to, and lifts the
//!   condemnation only when none of its deletions can still be under way.
//!
//! Each procedure is a [`Sequence`] of requests to the storage, which its host performs.

#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]

extern crate alloc;

mod begin;
mod commit;
mod inventory;
mod locks;
pub mod planted;
mod policy;
mod prune;
mod references;
mod request;
mod retention;

pub use begin::{Begin, Reuse};
pub use commit::Commit;
pub use inventory::{Inventory, TakeInventory};
pub use locks::{LOCK_EXPIRES_MS, Role};
pub use policy::{Policy, Summary};
pub use prune::{Prune, Pruned};
pub use request::{Answer, Directory, Object, Request, Sequence, Step, Stop, is_chunk, sequence};
pub use retention::{Standing, expired};
