//! The host's files: the record log ([`storage`]) and the consensus [`journal`].

pub mod damage;
pub(crate) mod files;
pub mod journal;
pub mod open_files;
#[doc(hidden)]
pub mod promised;
#[doc(hidden)]
pub mod reserve;
pub(crate) mod snapshot_files;
pub mod storage;
