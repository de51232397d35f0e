//! Two clients compete for a lock, over HTTP or as etcd clients, while the holder's node fails.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::plan::{CLUSTER, Fault, HOSTS, Host};
use crate::report::require;
use crate::world::{World, insist};
use crate::{etcd, http};

const TTL: Duration = Duration::from_secs(10);

/// Returns the fencing token, or else the revision, if a new lease gets the lock in time.
async fn try_lock(world: &World, host: Host) -> Option<u64> {
    if world.features.etcd {
        let lease = etcd::call(host, "lease/grant", json!({ "TTL": TTL.as_secs() })).await?;
        let lock = json!({ "name": etcd::encode("drill"), "lease": lease["ID"] });
        return etcd::call(host, "lock/lock", lock).await?["header"]["revision"]
            .as_str()?
            .parse()
            .ok();
    }
    let bearer = http::log_in(world, host).await.ok()?;
    let grant = format!("POST /v1/registry/leases {}", json!({ "ttl_ms": TTL.as_millis() }));
    let lease = http::request(host, &grant, &[&bearer]).await.document();
    let campaign = format!("POST /v1/registry/names/drill {}", json!({ "lease": lease["lease"] }));
    let answer = http::request(host, &campaign, &[&bearer]).await;
    answer.document()["token"].as_u64().filter(|_| answer.is_ok())
}

/// Returns the token, and the time until which the lock is sure to be held.
async fn lock(world: &World, host: Host) -> (u64, Instant) {
    let mut held = (0, Instant::now());
    insist(async || {
        let until = Instant::now() + TTL;
        let why = format!("a lock that is free or has expired must be granted on {}", HOSTS[host]);
        held = (try_lock(world, host).await.ok_or(why)?, until);
        Ok(())
    })
    .await;
    held
}

pub async fn drill(world: &World, victim: Host, fault: Fault) {
    let (first, until) = lock(world, victim).await;
    world.inject(victim, fault);
    let other = CLUSTER[(victim + 1) % CLUSTER.len()];
    let (second, _) = lock(world, other).await;
    let left = until.saturating_duration_since(Instant::now());
    require!(Exclusion, left.is_zero(), "a lock must have one holder: the first had {left:?} left");
    require!(Exclusion, second > first, "fencing tokens must increase: {second} follows {first}");
    let stale = world.run(other, &format!("reg put fenced v --fence drill:{first}")).await;
    require!(Exclusion, !stale.is_ok(), "a write with a former holder's token must be refused");
}
