//! The JSON forms of a store's encryption.

use clap::ValueEnum;
use quorate_core::entry::Newcomers;
use quorate_core::store::Sealing;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How much of an encrypted store a new member can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum NewcomersDoc {
    All,
    FromNow,
}

/// The encryption status of a store.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SealingDoc {
    pub newcomers_read: NewcomersDoc,
    pub epochs: u64,
    pub keys: u64,
    pub has_newest_key: bool,
    /// The number of entries that this node cannot decrypt, excluding those that have no effect.
    pub sealed: u64,
    /// The number of entries that this node can decrypt but has not decrypted yet.
    pub opening: u64,
}

impl From<NewcomersDoc> for Newcomers {
    fn from(newcomers: NewcomersDoc) -> Newcomers {
        match newcomers {
            NewcomersDoc::All => Newcomers::ReadAll,
            NewcomersDoc::FromNow => Newcomers::ReadFromNow,
        }
    }
}

impl From<Sealing> for SealingDoc {
    fn from(sealing: Sealing) -> SealingDoc {
        SealingDoc {
            newcomers_read: match sealing.newcomers {
                Newcomers::ReadAll => NewcomersDoc::All,
                Newcomers::ReadFromNow => NewcomersDoc::FromNow,
            },
            epochs: sealing.epochs as u64,
            keys: sealing.keys as u64,
            has_newest_key: sealing.has_newest,
            sealed: sealing.sealed,
            opening: sealing.opening,
        }
    }
}
