//! The settings `volume` and `sync_replies`.
//!
//! An application's volumes are directories of one file system, so they fail over and are restored at one
//! instant. Its image is replicated under the name of one more database, [`IMAGE`], which placement,
//! failover and backups treat like any other.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;
use core::str::FromStr;

use quorate_units::{format_size, parse_size};
use serde::{Deserialize, Serialize};

use crate::definition::replication_defaults::{day, is_day, two};
use crate::values::{Name, Span, ValidationError, as_text};

/// The name of the database that stands for the image of an application's volumes.
pub const IMAGE: &str = "volume-image";
/// Maximum number of volumes per application.
pub const MAX_VOLUMES: usize = 16;
/// Minimum and maximum `size`, in bytes.
const SIZE_BYTES: (u64, u64) = (16_000_000, 16_000_000_000_000);
/// The feature of a node whose replies wait for `files`, and which accepts `sync_replies` without a volume.
#[doc(hidden)]
pub const FILE_REPLIES: &str = "file-replies";
/// The beginning of a feature that says why its node cannot mount a volume.
pub const UNSUPPORTED: &str = "no-volumes: ";
/// The beginning of the reason for a start that has failed before the program could print anything.
pub const NOT_MOUNTED: &str = "its volumes cannot be mounted";

/// A replicated directory on a file system of its own.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "a table, as in { path = \"/var/lib/shop\" }")]
#[non_exhaustive]
pub struct Volume {
    /// Where the program finds it: an absolute path, or a path relative to the application's directory
    /// on each node.
    pub path: String,
    /// The number of replicas, including the primary, that must store a write before an fsync returns.
    #[serde(default = "two")]
    pub copies: u32,
    /// The most that it may hold. By default that is what fits on its replicas' disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<Size>,
    /// The retention period for point-in-time restore. `0s` disables the history.
    #[serde(default = "day", skip_serializing_if = "is_day")]
    pub keep: Span,
}

as_text! { Size }

/// An amount of storage, such as `500MB` or `2GiB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Size(pub(crate) u64);

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [
            ("TiB", 1 << 40),
            ("TB", 1_000_000_000_000),
            ("GiB", 1 << 30),
            ("GB", 1_000_000_000),
            ("MiB", 1 << 20),
            ("MB", 1_000_000),
        ];
        let whole = units.into_iter().find(|(_, bytes)| self.0.is_multiple_of(*bytes));
        let (unit, bytes) = whole.unwrap_or(("B", 1));
        write!(f, "{}{unit}", self.0 / bytes)
    }
}

impl FromStr for Size {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Size, ValidationError> {
        let bytes = parse_size(text).map_err(|error| ValidationError(error.to_string()))?;
        let (least, most) = SIZE_BYTES;
        if (least..=most).contains(&bytes) {
            return Ok(Size(bytes));
        }
        Err(ValidationError(format!(
            "`{}` is not a valid size of a volume: it looks like `500MB` or `2GiB`, from {} to {}",
            text.escape_debug(),
            format_size(least),
            format_size(most)
        )))
    }
}

/// Which of a program's replies wait until what it has written to its volumes and `files` is replicated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SyncReplies {
    /// All but the responses to GET, HEAD and OPTIONS.
    Writes,
    /// Every reply.
    #[default]
    All,
    /// None, because the program calls fsync before it acknowledges anything.
    Off,
}

/// Returns the name of the environment variable that has a volume's path.
#[must_use]
pub fn variable(volume: &Name) -> String {
    format!("QUORATE_VOLUME_{}", volume.as_str().to_uppercase().replace('-', "_"))
}
