//! The settings of a node, and the validation of durations.

use std::path::PathBuf;
use std::time::Duration;

use crate::error::{QuorateError, Result};

/// Maximum timeout: one day.
const MAX_TIMEOUT_MS: u32 = 86_400_000;
/// Maximum number of additional peer addresses.
const MAX_PEERS: usize = 16;

/// The settings of a node.
#[derive(Clone, Debug, uniffi::Record)]
pub(crate) struct Config {
    /// The absolute path of the data directory, which is created if it is missing. Exclude it from
    /// backups.
    pub directory: String,
    /// Whether to sync in the background after opening, resuming and writing.
    #[uniffi(default = true)]
    pub auto_sync: bool,
    /// Whether to stay off the network until `resume` is called.
    #[uniffi(default = false)]
    pub start_suspended: bool,
    /// How long connections and files stay open after their last use.
    #[uniffi(default = 10000)]
    pub idle_timeout_ms: u32,
    /// How long a background sync runs, and how long a blob download waits for more data.
    #[uniffi(default = 30000)]
    pub network_timeout_ms: u32,
    /// Blobs of other nodes are downloaded in advance up to this total size per store. The rest are
    /// downloaded each time they are read.
    #[uniffi(default = 67108864)]
    pub blob_prefetch_bytes: u64,
    /// Addresses to dial, as `host:port`, besides those that the members advertise.
    #[uniffi(default = [])]
    pub peers: Vec<String>,
}

/// A validated [`Config`].
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) directory: PathBuf,
    pub(crate) auto_sync: bool,
    pub(crate) start_suspended: bool,
    pub(crate) idle_timeout: Duration,
    pub(crate) network_timeout: Duration,
    pub(crate) blob_prefetch_bytes: u64,
    pub(crate) peers: Vec<String>,
}

impl Config {
    pub(crate) fn validate(self) -> Result<Settings> {
        if self.peers.len() > MAX_PEERS {
            return Err(invalid(format!("`peers` may have at most {MAX_PEERS} addresses")));
        }
        if let Some(peer) = self.peers.iter().find(|peer| !is_address(peer)) {
            return Err(invalid(format!("`{peer}` is not a peer address: use host:port")));
        }
        Ok(Settings {
            directory: absolute_path(&self.directory)?,
            auto_sync: self.auto_sync,
            start_suspended: self.start_suspended,
            idle_timeout: duration("the idle timeout", self.idle_timeout_ms)?,
            network_timeout: duration("the network timeout", self.network_timeout_ms)?,
            blob_prefetch_bytes: self.blob_prefetch_bytes,
            peers: self.peers,
        })
    }
}

fn is_address(text: &str) -> bool {
    let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
    text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && is_port(port))
}

/// Requires an absolute path, because an app's working directory is not its own.
pub(crate) fn absolute_path(text: &str) -> Result<PathBuf> {
    let path = PathBuf::from(text);
    if !path.is_absolute() || text.contains('\0') {
        return Err(invalid(format!("{text:?} is not an absolute path")));
    }
    Ok(path)
}

pub(crate) fn duration(what: &str, ms: u32) -> Result<Duration> {
    if !(1..=MAX_TIMEOUT_MS).contains(&ms) {
        return Err(invalid(format!("{what} must be 1 to {MAX_TIMEOUT_MS} ms, but is {ms}")));
    }
    Ok(Duration::from_millis(ms.into()))
}

fn invalid(message: String) -> QuorateError {
    QuorateError::InvalidArgument(message)
}
