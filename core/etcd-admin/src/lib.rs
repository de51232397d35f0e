//! What etcd's operators administer: [`users`] and roles, [`members`], and the cluster's
//! [`condition`]. [`incomplete`] decides whether the registry is whole, and [`logins`] when a login ends.
//! `import` decides when a copy of an etcd cluster has caught up.
//!
//! Each is one [`Record`] under a reserved key of the registry. A host reads it, applies a change,
//! and writes it back with a compare-and-swap, so the changes of all members have one order.
//!
//! As ordinary keys they need no new kind of log entry, and backups include them. The cost is that
//! a user's call on a follower first asks the leader for its revision.
#![no_std]
#![deny(missing_docs)]

extern crate alloc;

pub mod condition;
pub mod import;
pub mod incomplete;
pub mod logins;
pub mod members;
pub mod users;

use alloc::vec;
use alloc::vec::Vec;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The first byte of every record.
const FORMAT: u8 = 1;

/// A value that is stored under one key. A missing key stands for the default.
pub trait Record: Clone + Default + PartialEq + Serialize + DeserializeOwned {
    /// Its key in the registry.
    const KEY: &'static str;

    /// Returns the stored form.
    #[must_use]
    fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        postcard::to_extend(self, &mut bytes).expect("serializing to a Vec cannot fail");
        bytes
    }

    /// Returns `None` if a later version has written `bytes`.
    #[must_use]
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (record, rest) = postcard::take_from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()?;
        rest.is_empty().then_some(record)
    }
}
