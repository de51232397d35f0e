//! The mirror on `b1`, in the runs where a host keeps every store there.

use serde_json::Value;

use crate::plan::{CLUSTER, HOSTS, Host, REMOTE};
use crate::stores;
use crate::world::{World, address, insist};

/// Has `owner` use the mirror. A host forgets its mirrors with its disk, so this is repeated.
pub async fn connect(world: &World, owner: Host) {
    world.run(REMOTE, &format!("mirror trust {}", world.id(owner))).await;
    world
        .run(owner, &format!("mirror use @b1@{}:4470 --all-stores --plaintext", address(REMOTE)))
        .await;
}

/// The remedy for a mirror that waits for lost members to report a removal.
pub async fn dismiss_lost_owners(world: &World, host: Host) {
    let status = world.look(host, "status --json").await.document();
    for member in status["members"].as_array().into_iter().flatten() {
        if let Value::String(id) = &member["node"]
            && CLUSTER.iter().all(|it| world.id(*it) != *id)
            && *id != world.id(REMOTE)
        {
            world.run(REMOTE, &format!("mirror token {id} --revoke")).await;
            world.run(REMOTE, &format!("mirror trust {id} --remove")).await;
        }
    }
    connect(world, host).await;
}

/// Checks that the mirror has the same entries and members as `host`, in every store.
pub async fn verify(world: &World, host: Host) {
    assert!(CLUSTER.contains(&host), "only the cluster's stores are mirrored");
    for store in stores::names(world).into_iter().filter(|_| world.features.mirror.is_some()) {
        insist(async || match world.look(host, &format!("--store {store} sync @b1")).await {
            output if output.is_ok() => Ok(()),
            output => Err(format!(
                "a mirror must have every write and every removal: `sync` of {store} on {} says: {}{}",
                HOSTS[host], output.stdout, output.stderr
            )),
        })
        .await;
    }
}
