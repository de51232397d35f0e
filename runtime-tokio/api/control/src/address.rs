//! The file in which a node records its advertised address, so that an invitation ticket can be
//! created while the node is not running.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use quorate_core::machine::NodeId;
use quorate_runtime_tokio::disk::damage::clear_obstacle;
use quorate_runtime_tokio::net::streams::identify;
use tokio::time::timeout;

use crate::protocol::{Code, Failure};

const ADDRESS_FILE: &str = "address";
/// How long a start waits for an answer from the node's previous address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Records the node's advertised address, or removes the file if `address` is `None`.
pub fn write(data: &Path, address: Option<&str>) -> io::Result<()> {
    clear_obstacle(&data.join(ADDRESS_FILE))?;
    match address {
        Some(address) => fs::write(data.join(ADDRESS_FILE), format!("{address}\n")),
        None => match fs::remove_file(data.join(ADDRESS_FILE)) {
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
#[doc(hidden)]
pub async fn check_original_is_gone(data: &Path, me: NodeId) -> Result<(), Failure> {
    let Some(address) = read(data).filter(|_| !cfg!(madsim)) else { return Ok(()) };
    if timeout(PROBE_TIMEOUT, identify(&address)).await != Ok(Some(me)) {
        return Ok(());
    }
    let message = format!(
        "{} is a copy of the node that is running at {address}, and two nodes with one key lose their \
         writes. To add a node, start with an empty data directory; to move this one, stop the original",
        data.display()
    );
    Err(Failure::new(Code::Refused, message))
}
