//! The description of one backup. It is stored as JSON.

use serde::{Deserialize, Serialize};

/// One backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// `SEQUENCE-NONCE`. The sequence number orders the backups of a repository, whatever clocks do.
    pub id: String,
    /// Who made it, and when.
    pub origin: Origin,
    /// What it contains.
    pub parts: Vec<Part>,
    /// What it should contain and does not. Empty for a complete backup.
    pub missing: Vec<String>,
    /// What was left out by design, or is otherwise worth knowing before a restore.
    pub notes: Vec<String>,
}

/// Who made a backup, and when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The id of the mesh's main store.
    pub mesh: String,
    /// The id of the node.
    pub node: String,
    /// When it started, in Unix milliseconds.
    pub created_ms: u64,
    /// Whether the node's schedule made it, rather than a command.
    pub scheduled: bool,
}

/// One byte stream of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// What the bytes are.
    pub contents: Contents,
    /// The number of keys in it, where it has keys.
    pub keys: u64,
    /// Its length before compression.
    pub bytes: u64,
    /// The hashes of its chunks, in order.
    pub chunks: Vec<String>,
}

/// What the bytes of a part are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Contents {
    /// The keys and values of a store, in key order.
    Store {
        /// Its name.
        name: String,
        /// If it is encrypted: whether new members may read what was written before they joined.
        newcomers_read_all: Option<bool>,
        /// The ids of its members, if it is not for the whole mesh.
        only_for: Option<Vec<String>>,
        /// Whether it is archived.
        archived: bool,
    },
    /// The values that currently lose a write conflict in a store.
    Conflicts {
        /// The store's name.
        store: String,
    },
    /// A value that is too large for an entry.
    Blob {
        /// The store's name.
        store: String,
        /// The content hash in the references to it.
        hash: String,
    },
    /// The keys of the cluster's registry.
    Registry {
        /// The revision at which they were read.
        revision: u64,
    },
    /// An application's SQLite file.
    Database {
        /// The application.
        app: String,
        /// The database's name in the definition.
        name: String,
        /// The owner and mode of the file, and then of the directories above it.
        owners: Vec<FileOwner>,
    },
}

/// The owner and mode of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileOwner {
    /// The user's name or id; `None` for the node's own user.
    pub user: Option<String>,
    /// The group's name or id; `None` for the node's own group.
    pub group: Option<String>,
    /// The permission bits.
    pub mode: u32,
}

impl Manifest {
    /// Whether nothing is missing.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// The length of all parts before compression.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).sum()
    }
}

/// The sequence number of a backup id; `None` for a file that is not a manifest.
pub(crate) fn sequence(id: &str) -> Option<u64> {
    let (number, nonce) = id.split_once('-')?;
    let is_nonce = nonce.len() == 8 && nonce.bytes().all(|byte| byte.is_ascii_hexdigit());
    number.parse().ok().filter(|_| is_nonce)
}

/// Whether `name` can be the hash of a chunk.
pub(crate) fn is_chunk(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}
