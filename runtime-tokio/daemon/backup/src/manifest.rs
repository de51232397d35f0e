//! The manifest, which describes one backup. It is stored as JSON.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The description of one backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The backup's ID, `SEQUENCE-NONCE`. The sequence number orders the backups of a repository
    /// independently of clocks.
    pub id: String,
    /// The node that made the backup, and the time.
    pub origin: Origin,
    /// The byte streams in the backup.
    pub parts: Vec<Part>,
    /// Descriptions of the items that should be in the backup but are not. Empty for a complete
    /// backup.
    pub missing: Vec<String>,
    /// Notes on items that were left out by design, and other information that matters for a
    /// restore.
    pub notes: Vec<String>,
    /// The applications whose definitions are in the backup. Earlier versions did not record them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apps: Vec<String>,
}

/// The node that made a backup, and the time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupOrigin")]
pub struct Origin {
    /// The id of the mesh's main store.
    pub mesh: String,
    /// The id of the node.
    pub node: String,
    /// The backup's start time, in Unix milliseconds.
    pub created_ms: u64,
    /// Whether the backup was started by the node's schedule rather than by a command.
    pub scheduled: bool,
}

/// One byte stream of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The kind of data in the part.
    pub contents: Contents,
    /// The number of keys in the part, if its kind has keys.
    pub keys: u64,
    /// The part's length before compression, in bytes.
    pub bytes: u64,
    /// The hashes of the part's chunks, in order.
    pub chunks: Vec<String>,
}

/// The kind of data in a part of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Contents {
    /// The keys and values of a store, in key order.
    Store {
        /// The store's name.
        name: String,
        /// For an encrypted store, whether new members may read what was written before they
        /// joined.
        newcomers_read_all: Option<bool>,
        /// The ids of the store's members, if it is not shared with the whole mesh.
        only_for: Option<Vec<String>>,
        /// Whether the store is archived.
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
        /// The content hash by which entries refer to the blob.
        hash: String,
    },
    /// The keys of the cluster's registry.
    Registry {
        /// The revision at which the keys were read.
        revision: u64,
    },
    /// The audit log, as lines of JSON.
    Audit,
    /// An application's SQLite file.
    Database {
        /// The application.
        app: String,
        /// The database's name in the definition.
        name: String,
        /// The owner and mode of the file, followed by those of its parent directories.
        owners: Vec<FileOwner>,
    },
    /// The plain archive of an application's artifact.
    Artifact {
        /// The application.
        app: String,
        /// The hash by which the definition refers to it.
        digest: String,
    },
    /// The archive of a container image that no registry has, as an engine saves it.
    Image {
        /// The applications that use it.
        apps: Vec<String>,
        /// Which image it is.
        image: SavedImage,
    },
}

/// Identifies a container image in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SavedImage {
    /// Its name in the definitions, with the pin if it has one.
    pub name: String,
    /// Its ID in the engine that it came from.
    pub id: String,
    /// A hash that is the same in every engine.
    pub fingerprint: String,
    /// The processor architecture that it runs on.
    pub machine: String,
}

impl Contents {
    /// Returns whether two parts are named by their contents, and have the same ones.
    #[must_use]
    pub fn has_bytes_of(&self, other: &Contents) -> bool {
        match (self, other) {
            (Contents::Image { image, .. }, Contents::Image { image: other, .. }) => image == other,
            (Contents::Artifact { .. } | Contents::Blob { .. }, _) => self == other,
            _ => false,
        }
    }
}

/// The owner and mode of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileOwner {
    /// The user's name or id; `None` for the node's own user.
    pub user: Option<String>,
    /// The group's name or id; `None` for the node's own group.
    pub group: Option<String>,
    /// The permission bits.
    pub mode: u32,
}

impl Manifest {
    /// Returns whether nothing is missing from the backup.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// Returns the total length of all parts before compression, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).sum()
    }

    /// Iterates over the hashes of the chunks of all parts.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = &String> {
        self.parts.iter().flat_map(|part| &part.chunks)
    }
}
