//! The audit log: in the end every host has every record once, and none has a secret.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::plan::{CLUSTER, HOSTS, Host};
use crate::report::require;
use crate::world::{World, eventually};

/// Time within which the periodic exchanges must have reached every member.
const REPAIR_TIME: Duration = Duration::from_secs(120);
/// The length of a node's id. Tokens and tickets are longer.
const MAX_WORD_BYTES: usize = 64;

pub async fn ids(world: &World, host: Host) -> BTreeSet<String> {
    let (output, name) = (world.look(host, "audit --json").await, HOSTS[host]);
    require!(Truth, output.is_ok(), "{name} cannot read its audit log: {}", output.stderr);
    let mut words = output.stdout.split(|it: char| !it.is_alphanumeric() && !"-_".contains(it));
    let secret = words.find(|word| word.len() > MAX_WORD_BYTES);
    require!(Isolation, secret.is_none(), "the audit log of {name} contains {secret:?}");
    let records = output.documents();
    let ids: BTreeSet<String> = records.iter().map(|it| it["id"].to_string()).collect();
    require!(Effect, ids.len() == records.len(), "the audit log of {name} repeats a record");
    ids
}

pub async fn verify(world: &World) {
    let mut all = BTreeSet::new();
    for host in CLUSTER {
        all.extend(ids(world, host).await);
    }
    require!(Durability, !all.is_empty(), "the audit log is empty");
    for host in CLUSTER {
        let is_complete =
            eventually(REPAIR_TIME, async || ids(world, host).await.is_superset(&all));
        require!(Durability, is_complete.await, "the audit log of {} is incomplete", HOSTS[host]);
    }
}
