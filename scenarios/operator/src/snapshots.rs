//! Continuous shipping: the snapshots and increments of a healthy `shop` restore all of its orders.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::plan::{HOSTS, Host, REMOTE};
use crate::report::{require, say};
use crate::world::{World, eventually};

/// Time within which a healthy primary must have shipped a commit, also just after it took over.
const SHIPPING_TIME: Duration = Duration::from_secs(10);
const RESTART_TIME: Duration = Duration::from_secs(60);

/// Returns the location of a zone's snapshots. It is absolute, and yet the same in every run.
fn location(host: Host) -> String {
    format!("/proc/self/cwd/snapshots-{}", &HOSTS[host][..1])
}

pub fn create_locations() {
    for host in [0, REMOTE] {
        std::fs::create_dir(location(host)).expect("the run's directory is writable");
    }
}

/// Returns the setting. Its periods are short, so that retention deletes snapshots during a run.
pub fn settings(host: Host) -> String {
    format!("snapshots = {{ to = \"{}\", every = \"8s\", keep = \"8s\" }}\n", location(host))
}

/// Replaces the running application with its last snapshot and increments.
pub async fn check_restore(world: &World) {
    let (host, expected) = {
        let shop = world.shop.borrow();
        let (host, instance) = shop.running.iter().next().expect("a program runs");
        (*host, instance.orders.clone())
    };
    sleep(SHIPPING_TIME).await;
    let starts = world.shop.borrow().starts;
    world.shop.borrow_mut().is_excused = true;
    world.shop.borrow_mut().uploads.restore(Instant::now().checked_add(RESTART_TIME));
    let line = format!("backup restore {}/shop/ --app shop --yes", location(host));
    let mut restored = world.run(host, &line).await;
    if restored.stderr.contains("several meshes") {
        let listed = world.run(host, "app snapshot list shop --json").await.document();
        let last = listed["snapshots"].as_array().and_then(|all| all.last());
        let id = last.and_then(|last| last["id"].as_str()).unwrap_or_default();
        restored = world.run(host, &format!("{line} --id {id} --increments")).await;
    }
    require!(Recovery, restored.is_ok(), "the snapshots cannot be restored: {}", restored.stderr);
    let has_restarted = async || {
        let shop = world.shop.borrow();
        shop.starts > starts && !shop.running.is_empty()
    };
    require!(Effect, eventually(RESTART_TIME, has_restarted).await, "shop is not restored");
    let shop = world.shop.borrow();
    let found = &shop.running.values().next().expect("a program runs").orders;
    // The program has deleted some orders since.
    let lost = expected.intersection(&shop.acknowledged).filter(|it| !found.contains(it));
    let lost: Vec<_> = lost.collect();
    require!(Durability, lost.is_empty(), "the snapshots lack the orders {lost:?}");
}

/// Leaves an empty mount point in place of the snapshots. What is written there would be hidden later.
pub async fn unmount(world: &World) {
    sleep(SHIPPING_TIME).await;
    let host = *world.shop.borrow().running.keys().next().expect("a program runs");
    let folder = location(host);
    say("# the disk with the snapshots is unmounted");
    std::fs::rename(&folder, "unmounted")
        .and_then(|()| std::fs::create_dir(&folder))
        .expect("the run's directory is writable");
    sleep(3 * SHIPPING_TIME).await;
    let listed = world.look(host, &format!("backup list {folder}/shop/ --json")).await;
    let is_empty = listed.documents().is_empty();
    require!(Durability, is_empty, "no snapshot may go to an empty mount point: {}", listed.stdout);
}
