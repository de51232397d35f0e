//! The directories of a repository, and the entries of a listing.

pub(crate) const CHUNKS: &str = "chunks";
pub(crate) const BACKUPS: &str = "backups";
pub(crate) const INCREMENTS: &str = "increments";
pub(crate) const LOCKS: &str = "locks";

/// An object in a listing.
#[derive(Clone, Debug)]
pub(crate) struct Object {
    /// The object's name within the listed directory.
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// The time of the last write by the storage's clock, in milliseconds since the Unix epoch.
    pub(crate) modified_ms: u64,
}
