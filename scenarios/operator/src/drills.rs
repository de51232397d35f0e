//! Incidents that change a system for good, so that they end a run.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use tokio::os::set_clock_error;
use tokio::time::sleep;

use crate::disks::{FOUNDER, copy_tree, give_token, restore_cluster, wipe};
use crate::plan::{CLUSTER, Drill, Fault, HOSTS, Host, SPARE, StoreAction, is_same_zone};
use crate::report::{require, say};
use crate::world::{PATIENCE, World, address, eventually, insist};
use crate::{audit, damage, deploys, locks, mirror, recovery, ring, snapshots, stores};

/// Time for a node's background work after a change.
const PAUSE: Duration = Duration::from_secs(10);
const CLOCK_ERROR: Duration = Duration::from_hours(400 * 24);
/// Lua's JSON encoder rounds longer numbers.
const MAX_REVISION_DIGITS: usize = 14;
const LONG_LOG_RECORDS: usize = 3_000;

pub async fn perform(world: &World, drill: Drill) {
    say(format_args!("# drill: {drill:?}"));
    match drill {
        Drill::ClonedImage => clone_image(world).await,
        Drill::StolenKey(host) => steal_key(world, host).await,
        Drill::LostFounder(host) => lose_founder(world, host).await,
        Drill::Disaster(host, has_limits) => restore_everything(world, host, has_limits).await,
        Drill::CopiedReference(host) => copy_reference(world, host).await,
        Drill::UnmountedSnapshots if world.features.snapshots => snapshots::unmount(world).await,
        Drill::UnmountedSnapshots => {}
        Drill::SoleOwner => recover_from_mirror(world).await,
        Drill::WrongClock => step_clock(world).await,
        Drill::LongAuditLog => extend_audit_log(world).await,
        Drill::Ipv6Seeds => join_ipv6_seed(world).await,
        Drill::WrongSecret => join_with_wrong_secret(world).await,
        Drill::SoleVoter(choice) => damage_sole_voter(world, choice).await,
        Drill::Lock(host, fault) => locks::drill(world, host, fault).await,
        Drill::Ring(host, fault) => ring::drill(world, host, fault).await,
        Drill::Witness if world.has_shop && world.has_remote() => lose_primary_zone(world).await,
        Drill::Migration if world.features.deploys => deploys::drill(world).await,
        Drill::Witness | Drill::Migration => {}
        Drill::Damage(host, choice) => damage::drill(world, host, choice).await,
    }
}

/// Waits until a command prints `expected`, which `promise` requires.
async fn expect(world: &World, host: Host, line: &str, expected: &str, promise: &str) {
    insist(async || match world.look(host, line).await {
        output if output.stdout.contains(expected) => Ok(()),
        output => Err(format!(
            "{promise}: expected `{expected}` from `{line}` on {}, got: {}{}",
            HOSTS[host], output.stdout, output.stderr
        )),
    })
    .await;
}

/// Turns the other hosts off, and starts a node of its own on a spare one.
async fn start_alone(world: &World, command: &str) -> Host {
    world.hosts.iter().for_each(|host| world.inject(*host, Fault::PowerOff));
    world.learn_id(SPARE[0]).await;
    world.boot(SPARE[0], command).await;
    SPARE[0]
}

async fn clone_image(world: &World) {
    let [original, copy] = SPARE;
    world.boot(original, "up").await;
    world.stop(original).await;
    copy_tree(Path::new(HOSTS[original]), Path::new(HOSTS[copy]));
    for host in SPARE {
        world.boot(host, &format!("up --join {} --secret-file secret", address(FOUNDER))).await;
        sleep(PAUSE).await;
    }
    let running = SPARE.into_iter().filter(|host| world.has_started(*host));
    let puts = running.map(|host| (host, world.spawn(host, &format!("put {} kept", HOSTS[host]))));
    for (host, put) in Vec::from_iter(puts) {
        if put.wait().await == 0 {
            sleep(PAUSE).await;
            let get = format!("get {}", HOSTS[host]);
            expect(world, FOUNDER, &get, "kept", "a clone must lose no acknowledged write").await;
        }
    }
}

async fn steal_key(world: &World, victim: Host) {
    let names = stores::names(world);
    let expect_everywhere = async |value: &str, promise: &str| {
        for store in &names {
            for host in CLUSTER.into_iter().filter(|host| *host != victim) {
                expect(world, host, &format!("--store {store} get price"), value, promise).await;
            }
        }
    };
    let write = async |value: &str| {
        for store in &names {
            world.must(victim, &format!("--store {store} put price {value}")).await;
        }
        expect_everywhere(value, "a write must replicate").await;
    };
    write("good").await;
    sleep(PAUSE).await;
    let stolen_at = Instant::now();
    write("forged").await;
    let since = (stolen_at.elapsed() + PAUSE / 2).as_secs();
    world.must(FOUNDER, &format!("key revoke {} --since {since}s", world.id(victim))).await;
    expect_everywhere("good", "a revocation must discard the thief's writes in every store").await;
    let promise = "a revoked voter must not be reported as removed";
    expect(world, FOUNDER, "cluster status --json", r#""revoked":true"#, promise).await;
    mirror::verify(world, FOUNDER).await;
}

async fn lose_founder(world: &World, host: Host) {
    let lost = world.id(FOUNDER);
    world.inject(FOUNDER, Fault::PowerOff);
    wipe(world, FOUNDER, false).await;
    world.must(host, &format!("remove {lost}")).await;
    world.must(host, "put founder replaced").await;
    give_token(world, host, FOUNDER).await;
    world.start(FOUNDER);
    expect(world, FOUNDER, "get founder", "replaced", "a rebuilt founder must rejoin").await;
    mirror::verify(world, host).await;
}

async fn restore_everything(world: &World, origin: Host, has_limits: bool) {
    if has_limits {
        world.must(origin, "reg limits --quota 64MiB").await;
    }
    world.backup.take();
    insist(async || {
        stores::perform(world, origin, StoreAction::Backup).await;
        if world.backup.borrow().is_none() {
            // `doctor` reports a lost blob only after a fetch has failed.
            recovery::perform(world).await;
        }
        world.backup.borrow().as_ref().map(drop).ok_or("a healthy node must make a backup".into())
    })
    .await;
    let before = world.must(origin, "cluster status --json").await.document();
    restore_cluster(world).await;
    world.must(FOUNDER, "reg put restored yes").await;
    let after = world.must(FOUNDER, "cluster status --json").await.document();
    for field in ["/feature_level", "/usage/quota_bytes"] {
        let expected = before.pointer(field).expect("the status has the field");
        let found = after.pointer(field).cloned().unwrap_or_default();
        require!(
            Effect,
            found == *expected,
            "a restore must keep {field}: {expected} became {found}"
        );
    }
    let revision = after["revision"].to_string();
    require!(Effect, revision.len() <= MAX_REVISION_DIGITS, "Lua would round revision {revision}");
    let names = world.must(FOUNDER, "name").await.stdout;
    let name = names.lines().find_map(|line| line.strip_prefix(&world.id(FOUNDER)));
    let name = name.unwrap_or_default().trim();
    require!(Effect, name == HOSTS[FOUNDER], "a restored host must keep its name: a1 is `{name}`");
}

async fn copy_reference(world: &World, host: Host) {
    world.run_with(host, "put film -", stores::blob(0), PATIENCE).await;
    let item = world.must(host, "get film --json").await.document();
    let reference = item["value"].as_str().expect("a blob is shown as its reference");
    world.must(host, "store create films").await;
    let put = world.run_with(host, "--store films put film -", reference.into(), PATIENCE).await;
    if put.is_ok() {
        stores::check_blob(world, host, "films", "film").await;
    }
}

async fn recover_from_mirror(world: &World) {
    let owner = start_alone(world, "up").await;
    let mirror = SPARE[1];
    world.learn_id(mirror).await;
    world.boot(mirror, "mirror serve --quota 1GB").await;
    let token = world.must(mirror, &format!("mirror token {}", world.id(owner))).await.stdout;
    let by_token = format!("mirror use {}", token.trim());
    let by_address = format!("mirror use {}@{}:4470", world.id(mirror), address(mirror));
    world.must(owner, "store seal").await;
    for line in ["put colour green", &by_token, &by_address, "mirror renew", "sync", "doctor"] {
        world.must(owner, line).await;
    }
    world.stop(owner).await;
    wipe(world, owner, true).await;
    world.boot(owner, "up").await;
    world.must(owner, &by_token).await;
    expect(world, owner, "get colour", "green", "a mirror must return a store to its owner").await;
}

async fn step_clock(world: &World) {
    let host = start_alone(world, "up").await;
    world.must(host, "cluster init").await;
    let before = audit::ids(world, host).await;
    for error in [CLOCK_ERROR, Duration::ZERO] {
        world.stop(host).await;
        say(format_args!("# the clock of {} is {error:?} ahead", HOSTS[host]));
        set_clock_error(address(host), error);
        world.boot(host, "up").await;
        sleep(PAUSE).await;
    }
    let lost = before.difference(&audit::ids(world, host).await).count();
    require!(Durability, lost == 0, "a wrong clock must expire no audit record: {lost} are gone");
}

async fn extend_audit_log(world: &World) {
    let host = start_alone(world, "up").await;
    world.must(host, "token create first").await;
    let mut record = world.must(host, "audit --json").await.document();
    let mut lines = String::new();
    for id in 1..=LONG_LOG_RECORDS {
        record["id"] = format!("{id:016x}").into();
        lines += &format!("{record}\n");
    }
    let files = fs::read_dir(format!("{}/audit", HOSTS[host])).expect("there is an audit log");
    let today = files.flatten().map(|file| file.path()).max().expect("the log has a record");
    let file = fs::File::options().append(true).open(today);
    file.and_then(|mut file| file.write_all(lines.as_bytes())).expect("the log is writable");
    sleep(PAUSE).await;
    let before = bytes_read();
    world.must(host, "token create second").await;
    sleep(PAUSE).await;
    let is_cheap = bytes_read() - before < lines.len();
    require!(Effect, is_cheap, "one change must not cause the whole audit log to be read");
}

/// Returns how much all simulated processes have read from files.
fn bytes_read() -> usize {
    let counters = fs::read_to_string("/proc/self/io").expect("Linux counts reads");
    counters.split_whitespace().nth(1).and_then(|it| it.parse().ok()).expect("`rchar` is first")
}

async fn join_ipv6_seed(world: &World) {
    let host = start_alone(world, "up --join [2001:db8::1]:4470 --secret-file secret").await;
    expect(world, host, "doctor", "--listen [::]", "`doctor` must say why a node cannot join")
        .await;
}

async fn join_with_wrong_secret(world: &World) {
    let host = SPARE[0];
    fs::copy("secret", "wrong")
        .and_then(|_| fs::write("wrong", "fedcba9876543210fedcba9876543210"))
        .expect("the run's directory is writable");
    world.boot(host, &format!("up --join {} --secret-file wrong", address(FOUNDER))).await;
    let has_given_up = eventually(12 * PAUSE, async || world.node(host).is_none()).await;
    require!(Isolation, has_given_up, "a node with the wrong secret must give up");
}

async fn damage_sole_voter(world: &World, choice: usize) {
    let host = start_alone(world, "up --flight-recorder 1MB").await;
    for line in ["key rotate", "cluster init", "reg put colour green", "debug capture c.capsule"] {
        world.must(host, line).await;
    }
    world.stop(host).await;
    damage::strike(&format!("{}/journal", HOSTS[host]), choice);
    world.boot(host, "up").await;
    sleep(PAUSE).await;
    if world.run(host, "doctor").await.is_ok() {
        expect(world, host, "reg get colour", "green", "a loss must be reported").await;
    }
    world.run(host, "doctor --trust-disk").await;
    world.run(host, "cluster init").await;
    world.must(host, "reg put colour blue").await;
}

async fn lose_primary_zone(world: &World) {
    let witness = SPARE[0];
    world.learn_id(witness).await;
    world.boot(witness, "up").await;
    world.must(witness, "cluster init").await;
    let primary = world.primary().await;
    let invited = world.must(primary, "zone invite shop --json").await.document();
    world
        .must(witness, &format!("zone witness {}", invited["ticket"].as_str().unwrap_or_default()))
        .await;
    let replicated = world.shop.borrow().running[&primary].orders.clone();
    sleep(PAUSE).await;
    // The last commits before a failover may be lost.
    world.shop.borrow_mut().is_excused = true;
    world.shop.borrow_mut().uploads.may_be_lost = true;
    let lost = || world.hosts.iter().filter(|host| is_same_zone(primary, **host));
    lost().for_each(|host| world.inject(*host, Fault::PowerOff));
    let runs_there = |host: &Host| is_same_zone(primary, *host);
    insist(async || {
        let shop = world.shop.borrow();
        let successor = shop.running.iter().find(|(host, _)| !runs_there(host));
        let (_, program) = successor.ok_or("with a witness, the standby zone must take over")?;
        // The program has deleted some orders since.
        let kept = replicated.intersection(&shop.acknowledged);
        let missing = kept.filter(|order| !program.orders.contains(order)).count();
        require!(
            Durability,
            missing == 0,
            "a failover must keep the older orders: {missing} are lost"
        );
        Ok(())
    })
    .await;
    lost().for_each(|host| world.start(*host));
    let has_restarted =
        eventually(PAUSE, async || world.shop.borrow().running.keys().any(runs_there)).await;
    require!(Exclusion, !has_restarted, "a zone that was replaced must return as a standby");
}
