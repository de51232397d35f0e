//! The limits that feature level 3 changes.

/// Maximum length of a key, in bytes.
pub const MAX_KEY_BYTES: usize = 64 << 10;

/// Maximum length of a value, in bytes.
pub const MAX_VALUE_BYTES: usize = 3 << 19;

/// Maximum number of keys.
pub const MAX_KEYS: usize = 1 << 26;

/// Maximum number of leases.
pub const MAX_LEASES: usize = 1 << 20;

/// Maximum TTL of a lease, in milliseconds.
pub const MAX_TTL_MS: u64 = 9_000_000_000_000;

/// The lease ids above this one are chosen by clients. The others are revisions, and are never
/// reused: a lock's holder must not be able to renew a stranger's lease in place of its expired one.
pub const CHOSEN_LEASES: u64 = 1 << 63;
