//! The ring `carts`, whose program records the partitions that it is given.

use std::collections::BTreeSet;
use std::io;
use std::rc::{Rc, Weak};

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use crate::plan::{CLUSTER, Fault, HOSTS, Host};
use crate::report::require;
use crate::world::{Partition, World, insist};

const PARTITIONS: usize = 12;

pub async fn run_program(world: &World, host: Host, socket: &str) -> io::Result<()> {
    let own = Rc::new(host);
    let (lines, mut answers) = UnixStream::connect(socket).await?.into_split();
    let mut lines = BufReader::new(lines).lines();
    while let Some(line) = lines.next_line().await? {
        let words: Vec<&str> = line.split(' ').collect();
        let before = world.partitions.borrow_mut().remove(words[1]).unwrap_or_default();
        let mut after = Partition { owner: Weak::new(), token: before.token };
        if let ["own", number, token, ..] = words[..] {
            after =
                Partition { owner: Rc::downgrade(&own), token: token.parse().expect("a number") };
            let rival = before.owner.upgrade().map(|host| HOSTS[*host]);
            require!(
                Exclusion,
                rival.is_none(),
                "a partition must have one owner: {rival:?} still has {number}"
            );
            require!(
                Exclusion,
                after.token > before.token,
                "a partition's tokens must increase: {token} follows {}",
                before.token
            );
        }
        world.partitions.borrow_mut().insert(words[1].to_owned(), after);
        if words[0] == "release" {
            answers.write_all(format!("released {}\n", words[1]).as_bytes()).await?;
        }
    }
    Ok(())
}

async fn expect_owners(world: &World, without: Option<Host>) {
    let expected: BTreeSet<Host> = CLUSTER.into_iter().filter(|it| Some(*it) != without).collect();
    insist(async || {
        let partitions = world.partitions.borrow();
        let owners: Vec<Host> =
            partitions.values().filter_map(|it| Some(*it.owner.upgrade()?)).collect();
        let why = format!(
            "the hosts {expected:?} must own all {PARTITIONS} partitions: found {owners:?}"
        );
        (owners.len() == PARTITIONS && BTreeSet::from_iter(owners) == expected)
            .then_some(())
            .ok_or(why)
    })
    .await;
}

pub async fn drill(world: &World, victim: Host, fault: Fault) {
    let definition = format!(
        "name = \"carts\"\nmode = \"ring\"\npartitions = {PARTITIONS}\nrun = [\"carts\"]\n"
    );
    std::fs::write("carts.toml", definition).expect("the run's directory is writable");
    world.must(victim, "app apply carts.toml").await;
    expect_owners(world, None).await;
    world.inject(victim, fault);
    expect_owners(world, Some(victim)).await;
    if matches!(fault, Fault::Terminate) {
        world.stop(victim).await;
    }
    world.inject(victim, Fault::Heal);
    world.start(victim);
    expect_owners(world, None).await;
    world.must(victim, &format!("node drain @{}", HOSTS[victim])).await;
    let kept = world
        .partitions
        .borrow()
        .values()
        .filter(|it| it.owner.upgrade().as_deref() == Some(&victim))
        .count();
    require!(Effect, kept == 0, "`node drain` must wait for the partitions: {kept} are left");
    expect_owners(world, Some(victim)).await;
    world.must(victim, "app remove carts").await;
    world.must(victim, "app apply carts.toml").await;
    expect_owners(world, Some(victim)).await;
}
