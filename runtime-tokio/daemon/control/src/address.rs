//! The file in which a node records its advertised address, so that an invitation ticket can be
//! created while the node is not running. It also lets a copy of a node find its original.

use std::fs;
use std::future::pending;
use std::io;
use std::path::Path;
use std::time::Duration;

use quorate_core::machine::{NodeId, bug};
use quorate_runtime_tokio::disk::damage::clear_obstacle;
use quorate_runtime_tokio::disk::reserve::rescue;
use quorate_runtime_tokio::net::streams::identify;
use quorate_runtime_tokio::node::data_dir::distrust_log;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::handles::NodeHandles;
use crate::protocol::Failure;

const ADDRESS_FILE: &str = "address";
/// How long a start waits for an answer from the node's previous address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A copy probes its original's address at this interval, for at least a day.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PROBES: u32 = 86_400;
/// Number of answers that are not certainly the original's, after which the probes end.
const MAX_DOUBTS: u32 = 10;

/// Records the node's advertised address, or removes the file if `address` is `None`.
pub fn write(data: &Path, address: Option<&str>) -> io::Result<()> {
    let path = data.join(ADDRESS_FILE);
    clear_obstacle(&path)?;
    match address.map(|address| format!("{address}\n")) {
        // A start on a full disk then needs no space for it.
        Some(line) if fs::read_to_string(&path).is_ok_and(|it| it == line) => Ok(()),
        Some(line) => {
            fs::write(&path, &line).or_else(|error| rescue(&path, error, |_| Ok(line.into())))
        }
        None => match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        },
    }
}

/// Returns the most recently recorded advertised address.
pub fn read(data: &Path) -> Option<String> {
    let text = fs::read_to_string(data.join(ADDRESS_FILE)).ok()?;
    let address = text.trim();
    (!address.is_empty()).then(|| address.to_owned())
}

/// Refuses to start a copy of a node that is still running. Both would sign with one key, and lose
/// their writes. This node must not be listening yet.
pub async fn check_original_is_gone(data: &Path, me: NodeId) -> Result<(), Failure> {
    bug!(copied_node_is_admitted => return Ok(()));
    let Some(address) = read(data) else { return Ok(()) };
    if timeout(PROBE_TIMEOUT, identify(&address)).await != Ok(Some(me)) {
        return Ok(());
    }
    Err(duplicate(data, &address))
}

/// Returns once the original of this copy starts at its `former` address. The copy must then stop.
pub async fn watch_for_original(handles: NodeHandles, former: Option<String>) -> Failure {
    let former = former.filter(|it| handles.node.address() != Some(it));
    bug!(copied_node_is_admitted => return pending().await);
    let Some((former, backups)) = former.zip(handles.backups.as_ref()) else {
        return pending().await;
    };
    let mut doubts = 0;
    for _ in 0..MAX_PROBES {
        match timeout(PROBE_TIMEOUT, backups.streams().identify_other(&former)).await {
            Ok(Some((node, false))) if node == handles.node.id() => {
                // The next start then checks that address too.
                if let Err(error) = write(&handles.data, Some(&former)) {
                    warn!(%error, "cannot save the original's address");
                }
                // Commands could write without a running node.
                if let Err(error) = distrust_log(&handles.data) {
                    warn!(%error, "cannot raise the write fence");
                }
                return duplicate(&handles.data, &former);
            }
            // The address now belongs to this process, or to another node.
            Ok(Some(_)) if doubts == MAX_DOUBTS => break,
            Ok(Some(_)) => doubts += 1,
            Ok(None) | Err(_) => {}
        }
        sleep(PROBE_INTERVAL).await;
    }
    pending().await
}

/// Refuses to join if another process has this node's key, at the `address` that its ticket has for it.
pub(crate) async fn check_is_only_guest(
    handles: &NodeHandles,
    address: &str,
) -> Result<(), Failure> {
    bug!(copied_node_is_admitted => return Ok(()));
    let answer = async {
        match &handles.backups {
            Some(running) => running.streams().identify_other(address).await,
            None => identify(address).await.map(|node| (node, false)),
        }
    };
    if timeout(PROBE_TIMEOUT, answer).await == Ok(Some((handles.node.id(), false))) {
        return Err(duplicate(&handles.data, address));
    }
    Ok(())
}

fn duplicate(data: &Path, address: &str) -> Failure {
    let message = format!(
        "{} is a copy of the node that is running at {address}, and two nodes with one key lose their \
         writes. To add a node, start with an empty data directory; to move this one, stop the original",
        data.display()
    );
    Failure::refused(message)
}
