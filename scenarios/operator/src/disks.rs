//! Lost and restored disks, and the manual's procedures for them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use crate::ledger::{Contents, Ledger};
use crate::plan::{CLUSTER, DiskAction, Fault, HOSTS, Host};
use crate::report::{require, say};
use crate::stores;
use crate::world::{World, eventually, token_file};

/// The founder of the mesh. It cannot be removed, so the operator keeps a copy of its key.
pub const FOUNDER: Host = CLUSTER[0];

const PROCEDURE_TIME: Duration = Duration::from_secs(60);

pub async fn perform(world: &World, host: Host, action: DiskAction) {
    let (name, copy) = (HOSTS[host], format!("copy-{}", &world.id(host)[..10]));
    let is_possible = match action {
        DiskAction::Copy => {
            say(format_args!("{name}$ cp -a {name} {copy}"));
            let _ = fs::remove_dir_all(&copy);
            return copy_tree(Path::new(name), Path::new(&copy));
        }
        DiskAction::RestoreCopy | DiskAction::RestoreImage => Path::new(&copy).exists(),
        DiskAction::Replace => host != FOUNDER,
        DiskAction::LoseCluster => world.backup.borrow().is_some() && !world.has_remote(),
        _ => true,
    };
    if !is_possible || !world.may_lose_redundancy() {
        return;
    }
    match action {
        DiskAction::Copy => unreachable!("handled above"),
        DiskAction::RestoreCopy | DiskAction::RestoreImage => {
            lose(world, &[host]).await;
            say(format_args!("{name}$ rm -r {name}; cp -a {copy} {name}"));
            // As the manual says, the copy's key file is replaced after a rotation.
            fs::copy(format!("{name}/identity.key"), format!("{copy}/identity.key"))
                .expect("the node has a key");
            fs::remove_dir_all(name).expect("the data directory exists");
            copy_tree(Path::new(&copy), Path::new(name));
            if matches!(action, DiskAction::RestoreImage) {
                say(format_args!("{name}$ rm {name}/instance"));
                let _ = fs::remove_file(format!("{name}/instance"));
            }
        }
        DiskAction::LoseJournal => {
            world.inject(host, Fault::PowerOff);
            say(format_args!("{name}$ rm -r {name}/journal"));
            let _ = fs::remove_dir_all(format!("{name}/journal"));
        }
        DiskAction::LoseStore(choice) => {
            lose(world, &[host]).await;
            let store = format!("{name}/stores/{}", stores::pick(world, choice));
            say(format_args!("{name}$ rm -r {store}/"));
            let _ = fs::canonicalize(store).and_then(fs::remove_dir_all);
        }
        DiskAction::LoseAllButKey | DiskAction::Lose | DiskAction::Replace => {
            if matches!(action, DiskAction::Replace) {
                remove(world, host).await;
            }
            lose(world, &[host]).await;
            wipe(world, host, host == FOUNDER || matches!(action, DiskAction::LoseAllButKey)).await;
        }
        DiskAction::LoseOthers => return recover_quorum(world, host).await,
        DiskAction::LoseCluster => return restore_cluster(world).await,
    }
    world.start(host);
}

/// Removes a running node from the mesh, which discards its writes that the remover lacks.
async fn remove(world: &World, host: Host) {
    keep_only(world, &[FOUNDER]).await;
    world.run(FOUNDER, &format!("remove @{}", HOSTS[host])).await;
    world.run(FOUNDER, &format!("cluster remove @{}", HOSTS[host])).await;
    world.run(FOUNDER, &format!("remove @{}", HOSTS[host])).await;
}

async fn lose(world: &World, hosts: &[Host]) {
    hosts.iter().for_each(|host| world.inject(*host, Fault::PowerOff));
    if world.shop.borrow().is_just_restored {
        world.shop.borrow_mut().uploads.may_be_lost = true;
    }
    keep_only(world, &Vec::from_iter(CLUSTER.into_iter().filter(|host| !hosts.contains(host))))
        .await;
}

/// Stops expecting the stores and writes that none of the `survivors` is known to have.
async fn keep_only(world: &World, survivors: &[Host]) {
    for store in stores::names(world) {
        let mut found = Vec::new();
        for host in survivors {
            found.extend(stores::list(world, *host, &store).await);
        }
        let mut stores = world.stores.borrow_mut();
        stores.get_mut(&store).expect("no command runs meanwhile").keep_only(&found);
        if found.is_empty() && store != "main" {
            stores.remove(&store);
        }
    }
}

pub async fn wipe(world: &World, host: Host, keeps_key: bool) {
    let (name, key) = (HOSTS[host], format!("{}/identity.key", HOSTS[host]));
    say(format_args!(
        "# {name} gets an empty disk{}",
        if keeps_key { ", and its saved key" } else { "" }
    ));
    // A killed process keeps its ports until the simulator has dropped all of its tasks.
    tokio::time::sleep(Duration::from_millis(1)).await;
    fs::rename(&key, "saved.key").expect("the node has a key");
    // Most hosts never had a token.
    let _ = fs::remove_file(token_file(host));
    fs::remove_dir_all(name).expect("the data directory exists");
    if keeps_key {
        fs::create_dir(name)
            .and_then(|()| fs::rename("saved.key", key))
            .expect("the key is put back");
    } else {
        world.notes.borrow_mut().lost_nodes.insert(world.id(host));
        world.machines.borrow_mut()[host].is_off = false;
        world.learn_id(host).await;
    }
    // A command on the empty directory would create a store, with which the node could not join.
    let mut machines = world.machines.borrow_mut();
    (machines[host].is_off, machines[host].is_empty) = (true, true);
}

/// "Adding and replacing nodes": after a removal, a rebuilt host needs a join token from a `member`.
pub async fn give_token(world: &World, member: Host, host: Host) {
    let created = world.run(member, "join-token create --role voter").await;
    if created.is_ok() {
        let file = token_file(host);
        fs::write(&file, &created.stdout)
            .and_then(|()| fs::set_permissions(&file, fs::Permissions::from_mode(0o600)))
            .expect("the token is saved");
    }
}

/// "Recovering from permanent quorum loss".
async fn recover_quorum(world: &World, survivor: Host) {
    let others = Vec::from_iter(CLUSTER.into_iter().filter(|host| *host != survivor));
    let line = format!(
        "cluster recover --without {} --without {}",
        world.id(others[0]),
        world.id(others[1])
    );
    world.shop.borrow_mut().is_excused = true;
    world.shop.borrow_mut().uploads.may_be_lost = true;
    world.notes.borrow_mut().origin = None;
    lose(world, &others).await;
    world.start(survivor);
    let revision =
        world.look(survivor, "cluster status --json").await.document()["revision"].as_u64();
    let local = stores::list_registry(world, survivor, "--local").await;
    world.registry.borrow_mut().keep_only(local.as_slice());
    for host in others {
        wipe(world, host, host == FOUNDER).await;
    }
    let is_recovered = async || {
        world.start(survivor);
        world.run(survivor, &line).await.is_ok()
    };
    require!(
        Recovery,
        eventually(PROCEDURE_TIME, is_recovered).await,
        "`cluster recover` keeps failing"
    );
    // A reader may have seen revisions that only the lost voters had.
    let watch =
        world.run(survivor, &format!("reg watch --from {}", revision.unwrap_or(1) + 2)).await;
    require!(Effect, watch.code == 8, "a watch resumes across the recovery: {watch:?}");
}

/// "Disaster recovery".
pub async fn restore_cluster(world: &World) {
    let backup = world.backup.borrow().clone().expect("there is a backup");
    for host in CLUSTER {
        world.inject(host, Fault::PowerOff);
        wipe(world, host, false).await;
    }
    let ledger = |contents: &Contents| {
        let mut ledger = Ledger::default();
        contents.iter().for_each(|(key, value)| ledger.acknowledge(key, Some(value.clone())));
        ledger
    };
    world.stores.replace(
        backup.stores.iter().map(|(store, contents)| (store.clone(), ledger(contents))).collect(),
    );
    world.stores.borrow_mut().entry("main".to_owned()).or_default();
    world.registry.replace(ledger(&backup.registry));
    world.notes.replace_with(|notes| crate::world::Notes {
        has_lost_redundancy: true,
        has_mistake: true,
        commands: notes.commands,
        ..Default::default()
    });
    world.shop.borrow_mut().is_excused = backup.orders.is_none();
    world.shop.borrow_mut().uploads.may_be_lost |= backup.orders.is_none();
    world.shop.borrow_mut().uploads.removed.clear();
    world.shop.borrow_mut().uploads.restore(backup.finished);
    world.shop.borrow_mut().acknowledged = backup.orders.unwrap_or_default();
    world.boot(FOUNDER, "up").await;
    let restored = world
        .run(
            FOUNDER,
            &format!("backup restore backups/ --passphrase-file passphrase --id {}", backup.id),
        )
        .await;
    require!(Recovery, restored.is_ok(), "the backup cannot be restored: {}", restored.stderr);
    world.stop(FOUNDER).await;
    CLUSTER.into_iter().for_each(|host| world.start(host));
}

/// Copies files, links and directories, like `cp -a`.
pub fn copy_tree(from: &Path, to: &Path) {
    let kind = from.symlink_metadata().expect("the file exists").file_type();
    let copied = if kind.is_dir() {
        fs::create_dir(to).and_then(|()| fs::read_dir(from)).map(|entries| {
            entries
                .flatten()
                .for_each(|entry| copy_tree(&entry.path(), &to.join(entry.file_name())));
        })
    } else if kind.is_symlink() {
        fs::read_link(from).and_then(|target| std::os::unix::fs::symlink(target, to))
    } else if kind.is_file() {
        fs::copy(from, to).map(drop)
    } else {
        Ok(())
    };
    copied.expect("the copy is written");
}
