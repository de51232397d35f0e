//! The file in which a node records its advertised address, so that an invitation ticket can be
//! created while the node is not running.

use std::fs;
use std::io;
use std::path::Path;

use quorate_runtime_tokio::disk::damage::clear_obstacle;

const ADDRESS_FILE: &str = "address";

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
