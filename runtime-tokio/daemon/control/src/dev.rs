//! The client of the supervisor of `quorate dev`, for its commands and its nodes' consoles.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::BufReader;
use tokio::time::{Instant, sleep};

use crate::protocol::Failure;
use crate::protocol::dev::{DevNodeDoc, DevRequest};
use crate::{lines, socket};

/// Marks a directory as created by `quorate dev`, and is locked while it runs.
pub const LOCK: &str = "dev.lock";
/// How long a command waits for a cluster that was started just before it.
const STARTUP_GRACE: Duration = Duration::from_secs(3);

/// Returns the directory of the `quorate dev` to which the node in `data` belongs.
#[must_use]
pub fn directory_of(data: &Path) -> Option<&Path> {
    data.parent().filter(|parent| parent.join(LOCK).exists())
}

/// Returns the default directory of `quorate dev`. `data` is that of an ordinary node.
#[must_use]
pub fn default_directory(data: &Path) -> PathBuf {
    let mut directory = data.components().as_path().as_os_str().to_owned();
    directory.push("-dev");
    directory.into()
}

/// The supervisor answers once the cluster has formed.
pub async fn request(dir: &Path, ask: &DevRequest) -> Result<Vec<DevNodeDoc>, Failure> {
    let until = Instant::now() + STARTUP_GRACE;
    let stopped = || {
        let message = format!("no cluster is running in {}: run `quorate dev`", dir.display());
        Failure::unreachable(message)
    };
    let failed = |error: std::io::Error| Failure::failed(error.to_string());
    let mut stream = loop {
        match socket::connect(dir).map_err(failed)? {
            Some(stream) => break BufReader::new(stream),
            None if Instant::now() < until => sleep(Duration::from_millis(20)).await,
            None => return Err(stopped()),
        }
    };
    lines::write(&mut stream, ask).await.map_err(|_| stopped())?;
    lines::read(&mut stream).await.ok().flatten().ok_or_else(stopped)?
}
