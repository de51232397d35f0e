//! Finds the host names that still lead to a server that is gone.
//!
//! Names are resolved only while there is such a server. Each node records what its own resolver says, so
//! that `status` and the metrics wait for no resolver.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use quorate_apps::record::encode;
use quorate_apps::values::Id;
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::Read;
use serde::{Deserialize, Serialize};

use super::ledger::Ledger;
use super::{LEDGER_KEY, LOOKUPS, PULSES, Presence, Records, Site, host_names};
use crate::Registry;
use crate::keys::{Condition, Keys};

/// The rounds between lookups while a name is misdirected, and otherwise.
const BUSY_ROUNDS: u32 = 3;
const IDLE_ROUNDS: u32 = 60;
const MAX_MISDIRECTED: usize = 64;
/// The label that is resolved in place of a wildcard.
const ANY_LABEL: &str = "quorate-wildcard";

/// A name that leads to a server that is gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Misdirected {
    /// The host name.
    pub name: String,
    /// One of its addresses.
    pub address: IpAddr,
    /// The server that had it.
    pub node: Id,
}

/// What one node remembers between its rounds.
#[derive(Debug, Default)]
pub struct Lookout {
    /// What the last lookups were about, and the rounds until the next ones.
    gone: BTreeMap<IpAddr, Id>,
    names: BTreeSet<String>,
    rounds: u32,
}

impl Lookout {
    /// Retires removed servers, and resolves the names if that is due.
    pub async fn round<C: Connection>(
        &mut self,
        registry: &Registry<C>,
        site: &impl Site,
    ) -> Result<(), ClusterError> {
        let (cluster, me) = (registry.cluster(), Id(registry.cluster().me()));
        let records = Records::load(cluster, Read::Local).await?;
        retire_removed(registry, site, &records).await?;

        let gone = gone(site, &records.ledger).await;
        let names =
            if gone.is_empty() { BTreeSet::new() } else { host_names(&registry.heard().await?) };
        if self.rounds > 1 && self.gone == gone && self.names == names {
            self.rounds -= 1;
            return Ok(());
        }

        let earlier = records.lookups.get(&me).map_or(&[][..], Vec::as_slice);
        let found = resolve_all(site, &names, &gone, earlier).await;
        let key = format!("{LOOKUPS}{me}");
        if found.is_empty() && !earlier.is_empty() {
            cluster.delete_key(&key, Condition::Always).await?;
        } else if found != earlier {
            cluster.put_key(&key, encode(&found), Condition::Always).await?;
        }

        // A removed server stays on the list for good, so it alone is no reason to hurry.
        let is_down = gone.values().any(|node| records.ledger.servers.contains_key(node));
        let is_busy = is_down || !found.is_empty() || !earlier.is_empty();
        *self = Lookout { gone, names, rounds: if is_busy { BUSY_ROUNDS } else { IDLE_ROUNDS } };
        Ok(())
    }
}

/// Resolves `names` now. Where the resolver does not answer, the `earlier` findings stand.
pub async fn look_up(
    site: &impl Site,
    ledger: &Ledger,
    names: &BTreeSet<String>,
    earlier: &[Misdirected],
) -> Vec<Misdirected> {
    resolve_all(site, names, &gone(site, ledger).await, earlier).await
}

async fn gone(site: &impl Site, ledger: &Ledger) -> BTreeMap<IpAddr, Id> {
    let mut absent = Vec::new();
    for node in ledger.servers.keys() {
        absent.extend((site.presence(*node).await != Presence::Up).then_some(*node));
    }
    ledger.gone(&absent)
}

async fn resolve_all(
    site: &impl Site,
    names: &BTreeSet<String>,
    gone: &BTreeMap<IpAddr, Id>,
    earlier: &[Misdirected],
) -> Vec<Misdirected> {
    let mut found = Vec::new();
    // A resolver that hangs is not asked again, since each lookup keeps a thread.
    let mut answers = !gone.is_empty();
    for name in names {
        let resolved =
            if answers { site.resolve(&name.replacen('*', ANY_LABEL, 1)).await } else { None };
        answers = resolved.is_some();

        let before = earlier.iter().filter(|it| it.name == *name).map(|it| it.address);
        let addresses = resolved.unwrap_or_else(|| before.collect());
        let dead = gone.iter().filter(|(address, _)| addresses.contains(address));
        found.extend(dead.map(|(&address, &node)| Misdirected {
            name: name.clone(),
            address,
            node,
        }));
    }
    found.truncate(MAX_MISDIRECTED);
    found
}

/// Deletes the keys of removed nodes, which cannot do that themselves. The ledger keeps their addresses.
async fn retire_removed<C: Connection>(
    registry: &Registry<C>,
    site: &impl Site,
    Records { ledger, pulses, lookups, .. }: &Records,
) -> Result<(), ClusterError> {
    let nodes = ledger.servers.keys().chain(pulses.keys()).chain(lookups.keys());
    for node in BTreeSet::from_iter(nodes.copied()) {
        if site.presence(node).await != Presence::Removed {
            continue;
        }
        registry.update(LEDGER_KEY, |it: &mut Ledger| it.set_found(node, None)).await?;
        for prefix in [PULSES, LOOKUPS] {
            registry.cluster().delete_key(&format!("{prefix}{node}"), Condition::Always).await?;
        }
    }
    Ok(())
}
