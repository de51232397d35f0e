//! A node's rollout settings, read from one TOML file.
//!
//! ```toml
//! network = "hqz"
//! follow = ["npub1…", "npub1…", "npub1…"]        # the maintainers whose votes count
//! quorum = 2                                     # how many of them must sign
//!
//! [artifact]
//! source = "https://dl.example.org/{version}/app-{hash}"
//! place = "/opt/app/app"
//!
//! [action]
//! run = ["systemctl", "restart", "app"]
//! ```
//!
//! The file is fully validated when it is read. An unknown key and an invalid value each give a
//! single error with its line number. Relative paths are resolved against the file's directory.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_machine::NodeId;
use quorate_quorum::Maintainers;
use quorate_quorum::nostr::PublicKey;
use quorate_quorum::signal::{Artifact, MAX_NAME_BYTES, Version};
use quorate_quorum::waves::{Cluster, MAX_NODES, Policy};

use super::keys::{self, SecretKey};

mod file;
mod source;

pub use file::parse_duration;
pub use source::Source;

/// Maximum size of a settings file, in bytes.
pub const MAX_SETTINGS_BYTES: u64 = 16 << 20;
/// Default interval at which the transports are queried again.
pub const CHECK_EVERY: Duration = Duration::from_secs(30);
/// Default time for which a vote is valid.
pub const LIFETIME: Duration = Duration::from_secs(90 * 86_400);
/// Default time without a new vote after which a network counts as frozen.
pub const FROZEN_AFTER: Duration = Duration::from_secs(30 * 86_400);
/// Default maximum size of an artifact, in bytes.
pub const MAX_ARTIFACT_BYTES: u64 = 1 << 30;
/// Default timeout for a fetch or a run.
pub const TIMEOUT: Duration = Duration::from_secs(600);

/// A node's rollout settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The name of the network. Votes for other networks are ignored.
    pub network: String,
    /// The maintainers whose votes count, and the signature quorum.
    pub maintainers: Maintainers,
    /// The node to which these settings apply, if they name one.
    pub node: Option<NodeId>,
    /// Whether the node's own store is a transport.
    pub store: bool,
    /// The URLs of the Nostr relays used as transports.
    pub relays: Vec<String>,
    /// The file with the key that identifies this node to Nostr relays.
    pub key: Option<KeyFile>,
    /// Interval at which the transports are queried again.
    pub check_every: Duration,
    /// Time for which a vote is valid after its creation.
    pub lifetime: Duration,
    /// Time without a new vote after which the network counts as frozen.
    pub frozen_after: Duration,
    /// The release that was installed manually before the first start.
    pub installed: Option<(Version, Artifact)>,
    /// The nodes whose reports count, each with its cluster. Empty if this node does not coordinate
    /// with others.
    pub nodes: BTreeMap<NodeId, Cluster>,
    /// The policy by which a rollout proceeds through the nodes in waves.
    pub policy: Policy,
    /// Where artifacts are fetched from and installed.
    pub artifact: ArtifactSettings,
    /// The commands that an action runs.
    pub action: ActionSettings,
}

/// The path of a secret key file, and the settings line that names it. The key is read only when
/// the node starts, so inspecting the settings does not require it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFile {
    path: PathBuf,
    settings: PathBuf,
    line: usize,
}

impl KeyFile {
    /// Reads the key.
    ///
    /// # Errors
    ///
    /// Fails if the file has no usable key. The error gives the settings line that names the file.
    pub fn read(&self) -> Result<SecretKey, SettingsError> {
        let KeyFile { path, settings, line } = self;
        keys::read(path).map_err(|error| SettingsError::Wrong {
            path: settings.clone(),
            line: *line,
            message: format!("key: {error}"),
        })
    }
}

/// Where artifacts are fetched from and installed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArtifactSettings {
    /// The location from which artifacts are fetched.
    pub source: Source,
    /// The path at which an artifact is installed. If `None`, it stays in the data directory.
    pub place: Option<PathBuf>,
    /// Maximum size of an artifact, in bytes.
    pub max_bytes: u64,
    /// Timeout for fetching an artifact.
    pub timeout: Duration,
}

/// The commands that an action runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActionSettings {
    /// The command to run after the artifact has been installed.
    pub run: Vec<String>,
    /// The command to run after a failure, once the previous artifact has been restored.
    pub undo: Option<Vec<String>>,
    /// Timeout for each of the commands.
    pub timeout: Duration,
}

/// The first problem found in a settings file, with its location.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The file cannot be read.
    #[error("{path}: {error}")]
    Unreadable {
        /// Path of the settings file.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// A line of the file is invalid.
    #[error("{path}:{line}: {message}")]
    Wrong {
        /// Path of the settings file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// A description of the problem and of the expected value.
        message: String,
    },
}

/// An error at a byte offset in the settings text.
pub(crate) struct ParseError {
    at: usize,
    message: String,
}

impl ParseError {
    fn new(at: usize, message: impl Into<String>) -> ParseError {
        ParseError { at, message: message.into() }
    }
}

impl Settings {
    /// Reads and validates the settings file at `path`.
    ///
    /// # Errors
    ///
    /// Returns the first problem in the file, with its line number.
    pub fn read(path: &Path) -> Result<Settings, SettingsError> {
        let unreadable = |error| SettingsError::Unreadable { path: path.to_owned(), error };
        let bytes = fs::metadata(path).map_err(unreadable)?.len();
        if bytes > MAX_SETTINGS_BYTES {
            let message = format!(
                "the file has {bytes} bytes, but the limit for settings is {MAX_SETTINGS_BYTES}"
            );
            return Err(SettingsError::Wrong { path: path.to_owned(), line: 1, message });
        }
        let text = fs::read_to_string(path).map_err(unreadable)?;
        let folder = std::path::absolute(path).map_err(unreadable)?;
        let folder = folder.parent().unwrap_or(Path::new("/"));
        Settings::parse(&text, path, folder).map_err(|ParseError { at, message }| {
            SettingsError::Wrong { path: path.to_owned(), line: line_of(&text, at), message }
        })
    }

    /// Parses `text`, the contents of the file at `path`. Relative paths are resolved against
    /// `folder`.
    fn parse(text: &str, path: &Path, folder: &Path) -> Result<Settings, ParseError> {
        let mut file = file::read(text)?;
        let key = file.key.take().map(|key| KeyFile {
            line: line_of(text, key.span().start),
            path: folder.join(key.into_inner()),
            settings: path.to_owned(),
        });
        Ok(Settings { key, ..file.check(folder)? })
    }
}

/// Returns the number of the line that contains the byte offset `at`.
fn line_of(text: &str, at: usize) -> usize {
    1 + text.bytes().take(at).filter(|byte| *byte == b'\n').count()
}

fn network(at: usize, name: String) -> Result<String, ParseError> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES {
        let message = format!("a network name must have from 1 to {MAX_NAME_BYTES} bytes");
        return Err(ParseError::new(at, message));
    }
    Ok(name)
}

fn maintainers(
    follow: Vec<(usize, PublicKey)>,
    (at_follow, at_quorum): (usize, usize),
    quorum: u32,
) -> Result<Maintainers, ParseError> {
    use quorate_quorum::maintainers::BadMaintainers;
    let mut seen = BTreeMap::new();
    for (at, key) in &follow {
        if seen.insert(*key, *at).is_some() {
            return Err(ParseError::new(
                *at,
                "this key is listed twice: each maintainer has one vote",
            ));
        }
    }
    Maintainers::new(seen.into_keys(), quorum).map_err(|bad| match bad {
        BadMaintainers::Number(_) => ParseError::new(at_follow, format!("follow: {bad}")),
        BadMaintainers::Threshold(_) => {
            ParseError::new(at_quorum, format!("quorum: {bad}; `follow` lists {}", follow.len()))
        }
    })
}

fn nodes(
    at: usize,
    clusters: Vec<Vec<(usize, NodeId)>>,
) -> Result<BTreeMap<NodeId, Cluster>, ParseError> {
    let mut nodes = BTreeMap::new();
    for (cluster, members) in (0..).zip(clusters) {
        for (at, node) in members {
            if nodes.insert(node, cluster).is_some() {
                return Err(ParseError::new(
                    at,
                    format!("the node {} is listed twice", node.short()),
                ));
            }
        }
    }
    if nodes.len() > MAX_NODES {
        let message =
            format!("{} nodes are listed, but the limit for a network is {MAX_NODES}", nodes.len());
        return Err(ParseError::new(at, message));
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests;
