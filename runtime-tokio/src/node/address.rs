//! The address that a node advertises to its peers. A node that listens on a wildcard address
//! advertises the machine's reachable address, which may be assigned only after the node has
//! started and may change while it runs.

use std::iter::successors;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_mesh::contact::is_loopback;
use quorate_node::Command;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{info, warn};

use super::NodeDelegate;
use crate::host::handle::Handle;
use crate::net::Net;

/// Interval between checks for a change of the machine's address. A check costs a few system calls.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum number of distinct addresses that a node advertises in one run. Once it is reached, the
/// node keeps the last address.
const MAX_ADDRESSES: usize = 4096;

/// The current and all earlier advertised addresses of a node. None is freed while the node exists,
/// because callers may still hold a reference to it.
#[derive(Debug)]
pub(crate) struct Addresses {
    known: OnceLock<Box<AddressLink>>,
    /// Index of the currently advertised address.
    now: watch::Sender<Option<usize>>,
}

#[derive(Debug)]
struct AddressLink {
    address: String,
    next: OnceLock<Box<AddressLink>>,
}

impl Addresses {
    pub(super) fn new(address: Option<String>) -> Addresses {
        let addresses = Addresses { known: OnceLock::new(), now: watch::Sender::new(None) };
        address.into_iter().for_each(|address| addresses.advertise(address));
        addresses
    }

    /// Returns the currently advertised address.
    pub(crate) fn now(&self) -> Option<&str> {
        let now = *self.now.borrow();
        self.at(now)
    }

    /// Waits until the advertised address differs from `before`.
    pub(crate) async fn other_than(&self, before: Option<&str>) -> Option<&str> {
        let mut now = self.now.subscribe();
        // This cannot fail: `self` owns the sender.
        let _ = now.wait_for(|now| self.at(*now) != before).await;
        self.now()
    }

    fn advertise(&self, address: String) {
        let (mut index, mut next) = (0, &self.known);
        while let Some(entry) = next.get().filter(|entry| entry.address != address) {
            (index, next) = (index + 1, &entry.next);
        }
        if index == MAX_ADDRESSES {
            return warn!(
                address,
                "this node's address has changed too often: it keeps advertising the last one"
            );
        }
        next.get_or_init(|| Box::new(AddressLink { address, next: OnceLock::new() }));
        self.now.send_replace(Some(index));
    }

    fn at(&self, index: Option<usize>) -> Option<&str> {
        let all = successors(self.known.get(), |entry| entry.next.get());
        all.map(|entry| &*entry.address).nth(index?)
    }
}

/// Updates the state machine and `addresses` whenever the machine's address changes, until the node
/// stops. If the machine loses its address, the last one stays advertised, since it usually comes
/// back.
pub(super) async fn follow_machine<N: Net>(
    (net, listens): (N, String),
    addresses: Arc<Addresses>,
    handle: Handle<NodeDelegate>,
) {
    while !handle.is_closed() {
        sleep(POLL_INTERVAL).await;
        let Some(address) = net.outward(&listens) else { continue };
        let advertised = addresses.now();
        if advertised == Some(&*address) || is_loopback(&address) && advertised.is_some() {
            continue;
        }
        info!(address, "this node's advertised address has changed");
        if handle.command(Command::Address(Some(address.clone()))).await.is_err() {
            return;
        }
        addresses.advertise(address);
    }
}

/// Updates the advertised address of a node on a named endpoint whenever the address of the node
/// that owns the listener changes.
pub(super) async fn follow_listener(
    (listener, room): (Arc<Addresses>, String),
    addresses: Arc<Addresses>,
    handle: Handle<NodeDelegate>,
) {
    let mut advertised = listener.now();
    while !handle.is_closed() {
        advertised = listener.other_than(advertised).await;
        let address = advertised.map(|address| format!("{address}/{room}"));
        if handle.command(Command::Address(address.clone())).await.is_err() {
            return;
        }
        address.into_iter().for_each(|address| addresses.advertise(address));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_borrowed_address_stays_valid_after_a_change() {
        let addresses = Addresses::new(Some("a".into()));
        let first = addresses.now();
        for next in ["b", "c", "a", "b"] {
            let before = addresses.now();
            addresses.advertise(next.into());
            assert_eq!(addresses.other_than(before).await, Some(next));
        }
        assert_eq!(
            (first, addresses.at(Some(2)), addresses.at(Some(3))),
            (Some("a"), Some("c"), None)
        );
        assert_eq!(Addresses::new(None).now(), None);
    }
}
