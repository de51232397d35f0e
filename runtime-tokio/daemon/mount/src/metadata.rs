//! The mode and time of a file. They have a key of their own, so that the file's key has exactly
//! its bytes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_core::hash::Hash;
use serde::{Deserialize, Serialize};

use crate::Result;
use crate::store::{Changes, Store, register};

/// Number of a hash's hexadecimal digits that are stored.
const HASH_DIGITS: usize = 32;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Metadata {
    pub(crate) mode: u16,
    /// The [`digest`] of the value that the other fields describe. Commands write only the value.
    pub(crate) digest: String,
    pub(crate) modified_ns: i64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_symlink: bool,
}

pub(crate) fn digest(bytes: &[u8]) -> String {
    Hash::of(bytes).to_string()[..HASH_DIGITS].to_owned()
}

/// A hash, since `key` may already have the maximum length.
fn key_for(key: &[u8]) -> Vec<u8> {
    format!(".quorate-mount/{}", digest(key)).into_bytes()
}

impl Metadata {
    /// Returns `None` if `key` has none that can be parsed.
    pub(crate) fn read(store: &mut Store, key: &[u8]) -> Result<Option<Metadata>> {
        let value = store.get(&key_for(key))?.and_then(|item| register(item.value));
        Ok(value.and_then(|value| serde_json::from_slice(&value).ok()))
    }

    pub(crate) fn put(&self, key: &[u8], changes: &mut Changes) {
        let json = serde_json::to_vec(self).expect("numbers and strings can be serialized");
        changes.insert(key_for(key), Some(json));
    }

    /// Adds the deletion of `key` with its metadata.
    pub(crate) fn delete_with(store: &mut Store, key: &[u8], changes: &mut Changes) -> Result<()> {
        changes.insert(key.to_vec(), None);
        // A batch that deletes a missing key is refused.
        if store.get(&key_for(key))?.is_some() {
            changes.insert(key_for(key), None);
        }
        Ok(())
    }
}

/// Returns nanoseconds since the Unix epoch, limited to the years 1678 to 2262.
pub(crate) fn nanoseconds(time: SystemTime) -> i64 {
    let count = |span: Duration| i64::try_from(span.as_nanos()).unwrap_or(i64::MAX);
    time.duration_since(UNIX_EPOCH).map_or_else(|before| -count(before.duration()), count)
}

pub(crate) fn time(nanoseconds: i64) -> SystemTime {
    let span = Duration::from_nanos(nanoseconds.unsigned_abs());
    if nanoseconds < 0 { UNIX_EPOCH - span } else { UNIX_EPOCH + span }
}
