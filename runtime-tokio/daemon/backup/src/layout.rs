//! The directories of a repository, and the entries of a listing.

pub(crate) use quorate_repository::Object;

pub(crate) const CHUNKS: &str = "chunks";
pub(crate) const BACKUPS: &str = "backups";
pub(crate) const INCREMENTS: &str = "increments";
pub(crate) const LOCKS: &str = "locks";
