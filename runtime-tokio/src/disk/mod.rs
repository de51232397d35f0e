//! The host's files: the record log ([`storage`]) and the consensus [`journal`].

pub mod damage;
pub(crate) mod files;
pub mod journal;
pub mod open_files;
pub(crate) mod snapshot_files;
pub mod storage;
