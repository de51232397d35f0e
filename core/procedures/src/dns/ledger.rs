//! The servers' addresses, which of them serve, and what the provider was told.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::net::IpAddr;

use quorate_apps::record::encode;
use quorate_apps::values::Id;
use serde::{Deserialize, Serialize};

/// Maximum number of remembered addresses that servers no longer have.
const MAX_FORMER: usize = 64;

/// What the owner has chosen with the provider.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rules {
    /// Whether addresses that are not [public](is_public) are published.
    pub allows_private: bool,
    /// Whether there is nothing to do without a host name.
    pub needs_names: bool,
    /// Addresses of servers that the cluster has not known, and whose place it takes.
    pub replaced: Vec<IpAddr>,
}

/// What the provider is to bring about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Plan {
    /// The host names, which may begin with `*.`.
    pub names: BTreeSet<String>,
    /// Where they must lead. It is never empty.
    pub addresses: BTreeSet<IpAddr>,
    /// The cluster's other addresses, present and past. Any further one is somebody else's.
    pub withdrawn: BTreeSet<IpAddr>,
}

impl Plan {
    /// The names may be too many for the ledger.
    pub(super) fn digest(&self) -> String {
        String::from(blake3::hash(&encode(self)).to_hex().as_str())
    }

    pub(super) fn is_ours(&self, address: IpAddr) -> bool {
        self.addresses.contains(&address) || self.withdrawn.contains(&address)
    }
}

/// Whether visitors are sent to a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// The provider has just been connected. Nothing is published until every server is decided.
    Undecided,
    /// They are.
    Serving,
    /// It is silent, or has not worked for long enough.
    #[default]
    Withdrawn,
}

/// A node with an ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Server {
    /// The addresses that it has found itself.
    pub found: Vec<IpAddr>,
    /// Those that the owner has given in their place.
    pub given: Vec<IpAddr>,
    /// It has no meaning without a provider.
    pub standing: Standing,
    /// How often it was withdrawn since it last worked for long.
    pub(super) departures: u32,
}

impl Server {
    /// Returns the addresses at which visitors reach it.
    #[must_use]
    pub fn addresses(&self) -> &[IpAddr] {
        if self.given.is_empty() { &self.found } else { &self.given }
    }

    fn all_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.found.iter().chain(&self.given).copied()
    }
}

/// One record of the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    /// The members that have an ingress.
    pub servers: BTreeMap<Id, Server>,
    /// The addresses that servers had, the oldest first.
    former: Vec<(IpAddr, Id)>,
    /// The connection that the following fields are about.
    pub connected_ms: u64,
    /// Its rules.
    pub rules: Rules,
    /// The node that publishes.
    pub runner: Option<Id>,
    /// The number of the latest attempt. Only that one's outcome counts.
    pub(super) attempt: u64,
    /// The digest of the current plan, once the provider has carried it out.
    pub published: Option<String>,
    /// Whether nothing can have undone that since.
    pub(super) is_settled: bool,
    /// The number of consecutive attempts that have failed.
    pub failures: u32,
    /// Why the latest one has.
    pub error: Option<String>,
    /// What the provider has left alone.
    pub notes: Vec<String>,
}

impl Ledger {
    /// `None` means that the node is no server any more.
    pub(super) fn set_found(&mut self, node: Id, found: Option<&[IpAddr]>) {
        let lost = match found {
            Some(found) => {
                mem::replace(&mut self.servers.entry(node).or_default().found, found.to_vec())
            }
            None => self.servers.remove(&node).iter().flat_map(Server::all_addresses).collect(),
        };
        self.remember(node, &lost);
    }

    pub(super) fn set_given(&mut self, node: Id, given: &[IpAddr]) {
        let lost = mem::replace(&mut self.servers.entry(node).or_default().given, given.to_vec());
        self.remember(node, &lost);
    }

    fn remember(&mut self, node: Id, lost: &[IpAddr]) {
        self.former.retain(|(address, _)| !lost.contains(address));
        self.former.extend(lost.iter().map(|address| (*address, node)));
        self.former.drain(..self.former.len().saturating_sub(MAX_FORMER));
    }

    /// Returns the addresses at which only the `absent` servers or former ones were, each with its server.
    pub(super) fn gone(&self, absent: &[Id]) -> BTreeMap<IpAddr, Id> {
        let mut gone = BTreeMap::from_iter(self.former.iter().copied());
        for (node, server) in self.servers.iter().filter(|(node, _)| absent.contains(node)) {
            gone.extend(server.all_addresses().map(|address| (address, *node)));
        }
        let present = self.servers.iter().filter(|(node, _)| !absent.contains(node));
        for address in present.flat_map(|(_, server)| server.all_addresses()) {
            gone.remove(&address);
        }
        gone
    }

    /// Forgets what was known about an earlier connection.
    pub(super) fn connect(&mut self, connected_ms: u64, rules: Rules) {
        let mut servers = mem::take(&mut self.servers);
        for server in servers.values_mut() {
            server.standing = Standing::Undecided;
            server.departures = 0;
        }
        let (former, attempt) = (mem::take(&mut self.former), self.attempt + 1);
        *self = Ledger { servers, former, connected_ms, rules, attempt, ..Ledger::default() };
    }

    /// Returns the addresses of the servers that serve, as far as the rules allow them.
    #[must_use]
    pub fn serving(&self) -> BTreeSet<IpAddr> {
        let serving = self.servers.values().filter(|it| it.standing == Standing::Serving);
        serving.flat_map(Server::addresses).copied().filter(|it| self.rules.allow(*it)).collect()
    }

    /// Returns `None` while the records must stay as they are.
    pub(super) fn plan(&self, names: BTreeSet<String>) -> Option<Plan> {
        let addresses = self.serving();
        let is_undecided = self.servers.values().any(|it| it.standing == Standing::Undecided);
        if is_undecided || addresses.is_empty() || (names.is_empty() && self.rules.needs_names) {
            return None;
        }

        // A name that leads to a server's private address is meant to be internal, so that is not withdrawn.
        let present = self.servers.values().flat_map(Server::all_addresses);
        let known = present.chain(self.former.iter().map(|(address, _)| *address));
        let known = known.filter(|it| self.rules.allow(*it));
        let all = known.chain(self.rules.replaced.iter().copied());
        let withdrawn = all.filter(|it| !addresses.contains(it)).collect();
        Some(Plan { names, addresses, withdrawn })
    }
}

impl Rules {
    /// Returns whether an address may be published.
    #[must_use]
    pub fn allow(&self, address: IpAddr) -> bool {
        bug!(private_address_is_published => return true);
        self.allows_private || is_public(address)
    }
}

/// Returns whether an address can be reached from the Internet. Those for documentation count as public.
#[must_use]
pub fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => !matches!(
            address.octets(),
            [0 | 10 | 127 | 224..=255, ..]
                | [100, 64..=127, ..]
                | [169, 254, ..]
                | [172, 16..=31, ..]
                | [192, 0, 0, _]
                | [192, 168, ..]
                | [198, 18 | 19, ..]
        ),
        IpAddr::V6(address) => matches!(address.segments(), [0x2000..=0x3fff, ..]),
    }
}
