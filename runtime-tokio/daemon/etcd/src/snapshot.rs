//! etcd's snapshot files: a bbolt database with etcd's buckets, followed by its SHA-256 hash.
//!
//! `pages` is the database format. `read` verifies a file, and `write` streams the registry as one.

mod pages;
pub(crate) mod read;
pub(crate) mod write;

use bytes::Bytes;

use crate::proto::{KeyPermission, UserOptions};

/// The buckets that are not empty in a snapshot of the registry.
const AUTH: &[u8] = b"auth";
const ROLES: &[u8] = b"authRoles";
const USERS: &[u8] = b"authUsers";
const KEYS: &[u8] = b"key";
const LEASES: &[u8] = b"lease";
const META: &[u8] = b"meta";

/// The key in [`AUTH`] whose value is 1 if authentication is enabled.
const AUTH_ENABLED: &[u8] = b"authEnabled";
/// The key in [`META`] with the revision up to which the history is compacted.
const COMPACTED: &[u8] = b"finishedCompactRev";
/// The key in [`META`] with the Unix time in milliseconds at which Quorate saved the snapshot. etcd ignores it.
const SAVED_AT: &[u8] = b"quorateSavedAt";

/// The length of a key in [`KEYS`]: a revision, `_`, and a number within it. A deletion has one more byte.
const REVISION_BYTES: usize = 17;
const HASH_BYTES: usize = 32;

#[derive(prost::Message)]
struct StoredLease {
    #[prost(int64, tag = 1)]
    id: i64,
    #[prost(int64, tag = 2)]
    ttl: i64,
}

#[derive(prost::Message)]
struct StoredUser {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(bytes = "bytes", tag = 2)]
    password: Bytes,
    #[prost(string, repeated, tag = 3)]
    roles: Vec<String>,
    #[prost(message, optional, tag = 4)]
    options: Option<UserOptions>,
}

#[derive(prost::Message)]
struct StoredRole {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(message, repeated, tag = 2)]
    permissions: Vec<KeyPermission>,
}
