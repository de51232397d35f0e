//! Stubs for systems without virtual IPs. No application that has one is started there.

use std::path::{Path, PathBuf};

use quorate_core::apps::definition::address::Address;
use quorate_core::apps::lifecycle::agent::Command;
use quorate_core::apps::values::Name;
use tokio::sync::{mpsc, watch};

#[derive(Debug)]
pub struct VirtualIps;

impl VirtualIps {
    /// Never reports the addresses as assigned.
    pub fn acquire(
        _: (Name, u64),
        _: &[Address],
        _: PathBuf,
        _: watch::Receiver<Option<u64>>,
        _: mpsc::Sender<Command>,
    ) -> VirtualIps {
        VirtualIps
    }

    pub async fn leave(self) {}
}

pub fn remove_stale_addresses(_: &Path) {}

pub fn route_locally(_: std::net::Ipv4Addr) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}
