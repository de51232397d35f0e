//! The host of a [volume's replica](quorate_volume). It moves blocks and calls the kernel.
//!
//! ```text
//! program → ext4 → loop device → FUSE → `device` → `host` → `files`
//!                                                         └→ the other replicas
//! ```
//!
//! The process that serves FUSE must never wait for the file system above it. If it were killed with a
//! thread in that state, it could not exit, and so would never close the connection on which the thread
//! waits. Everything that touches a mount therefore runs in a [`helper`] process.
#![forbid(unsafe_code)]
#![deny(missing_docs)]

mod answers;
pub mod archive;
mod device;
mod files;
#[cfg(target_os = "linux")]
mod fuse;
#[cfg(not(target_os = "linux"))]
#[path = "fuse/unsupported.rs"]
mod fuse;
pub mod helper;
mod host;
#[cfg(target_os = "linux")]
mod kernel;
#[cfg(not(target_os = "linux"))]
#[path = "kernel/unsupported.rs"]
mod kernel;
mod scratch;
mod support;
mod view;

pub use answers::Answer;
pub use device::{Device, Live, Refusal};
pub use files::Files;
pub use fuse::serve;
pub use host::{Failure, Listener, Volume};
pub use kernel::abort;
pub use scratch::Scratch;
pub use support::{Unsupported, check_support};
pub use view::View;
