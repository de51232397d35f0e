//! The artifact, release command, job and secret of `shop`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, SystemTime};

use quorate_core::replication::timeline::CHECK_INTERVAL_MS;
use serde_json::Value;
use tokio::time::sleep;

use crate::definition::{BROKEN, has_artifact, write_definition};
use crate::gate::{EXITED, Gate, Order};
use crate::plan::{Definition, HOSTS, Host, REMOTE, is_same_zone};
use crate::report::{require, say};
use crate::sqlite::Connection;
use crate::world::{PATIENCE, World, eventually, insist};

const MIGRATION_TIME: Duration = Duration::from_millis(800);
/// Time within which a job of every minute must start.
const JOB_TIME: Duration = Duration::from_secs(70);

pub async fn set_up(world: &World) {
    for schema in 1..=BROKEN {
        let script = format!("build{schema}/migrate");
        fs::create_dir(format!("build{schema}"))
            .and_then(|()| fs::write(&script, format!("#!/bin/sh\n# {schema}")))
            .and_then(|()| fs::set_permissions(&script, Permissions::from_mode(0o755)))
            .expect("the run's directory is writable");
    }
    for host in world.hosts.iter().step_by(REMOTE) {
        set_secret(world, *host).await;
    }
}

pub async fn set_secret(world: &World, host: Host) {
    let value = format!("horse{}\n", world.unique());
    world.run_with(host, "secret set PASSWORD", value.into(), PATIENCE).await;
}

/// Runs the release command if the node asks for it, and checks what the program is about to find.
pub async fn hold(world: &World, host: Host, env: &Value, gate: &mut Gate) -> Result<(), String> {
    let variable = |name: &str| env[name].as_str().unwrap_or_default();
    let schema: i64 = variable("SCHEMA").parse().expect("the definition has a schema version");
    let has_secret = variable("PASSWORD").strip_prefix("horse").is_some_and(|it| it == it.trim());
    require!(Effect, has_secret, "a program must get its secret: it got {}", env["PASSWORD"]);
    if has_artifact(world) {
        let script = fs::read_to_string(format!("{}/migrate", variable("QUORATE_ARTIFACT")));
        let is_own = script.as_ref().is_ok_and(|it| it.ends_with(variable("SCHEMA")));
        require!(
            Effect,
            is_own,
            "version {schema} must start with its artifact: it has {script:?}"
        );
    }
    // In a slow start, the periodic restore point of the files may precede the database's.
    // Only one host is slow, so that fast starts are tested too.
    if schema == BROKEN && world.features.uploads && host == 1 {
        sleep(Duration::from_millis(CHECK_INTERVAL_MS)).await;
    }
    gate.send("held".into()).await;
    loop {
        let order = gate.next().await;
        let mut database = Connection::open(variable("QUORATE_DATABASE_MAIN"));
        match order {
            Order::Stop => return Err(EXITED.to_owned()),
            // A migration writes no files.
            Order::Capture => gate.captured().await,
            Order::Begin => {
                let found = database.query("SELECT version FROM migrations").unwrap_or_default();
                let is_migrated = found.contains(&schema) && schema != BROKEN;
                require!(
                    Effect,
                    is_migrated,
                    "version {schema} must start after its release: the database has {found:?}"
                );
                return Ok(());
            }
            Order::Run(number) => {
                say(format_args!("# migration {schema} runs on {}", HOSTS[host]));
                let runs = world.shop.borrow().running.keys().any(|it| is_same_zone(*it, host));
                require!(Exclusion, !runs, "a release must wait until the old version has stopped");
                world.shop.borrow_mut().migrations += 1;
                let is_done = migrate(&mut database, schema, gate).await;
                gate.ran(number, is_done).await;
            }
        }
    }
}

async fn migrate(database: &mut Connection, schema: i64, gate: &mut Gate) -> bool {
    let insert = format!("INSERT INTO migrations VALUES ({schema})");
    let last = if schema == BROKEN { "DELETE FROM orders" } else { &insert };
    for sql in ["CREATE TABLE IF NOT EXISTS migrations (version)", last] {
        if !gate.has_node() || database.query(sql).is_err() || !gate.commit(0).await {
            return false;
        }
        sleep(MIGRATION_TIME / 2).await;
    }
    schema != BROKEN
}

pub fn minute() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / 60
}

/// Gives a run of the job the earliest occurrence that is left for a program that started in `first_minute`.
pub fn on_job(world: &World, host: Host, first_minute: u64) {
    say(format_args!("# the job runs on {}", HOSTS[host]));
    let mut shop = world.shop.borrow_mut();
    let is_excused = shop.is_excused;
    let occurrence = &mut shop.job_minutes[usize::from(host == REMOTE)];
    let is_new = *occurrence < minute();
    require!(Exclusion, is_new || is_excused, "an occurrence of a job must start at most once");
    *occurrence = first_minute.max(*occurrence + u64::from(is_new));
}

/// "Migrations": a release fails after it has damaged the data.
pub async fn drill(world: &World) {
    let host = world.primary().await;
    set_secret(world, host).await;
    let jobs = world.shop.borrow().job_minutes;
    let has_run = eventually(JOB_TIME, async || world.shop.borrow().job_minutes != jobs).await;
    require!(Effect, has_run, "a job must run on its schedule");
    world.shop.borrow_mut().reset();
    let migrations = world.shop.borrow().migrations;
    let file = write_definition(world, host, Definition::BrokenRelease);
    // A version that is applied while the application is stopped has no trial, so it is not rolled back.
    world.must(host, "app stop shop").await;
    world.run(host, &format!("app apply {file}")).await;
    world.must(host, "app start shop").await;
    sleep(PATIENCE).await;
    if world.features.uploads {
        world.must(host, "app stop shop").await;
    }
    insist(async || {
        for host in world.hosts.iter().filter(|it| is_same_zone(**it, host)) {
            let mut restored = world.run(*host, "app restore shop --before-release --yes").await;
            // After an earlier rollback, the operator must choose between two times.
            if let Some((_, rest)) = restored.stderr.split_once("or --at '") {
                let time = rest.split('\'').next().unwrap_or_default().replace(' ', "T");
                restored = world.run(*host, &format!("app restore shop --at {time} --yes")).await;
            }
            if restored.is_ok() {
                return Ok(());
            }
        }
        Err("a failed release must be undone on some node".to_owned())
    })
    .await;
    sleep(PATIENCE).await;
    let attempts = world.shop.borrow().migrations - migrations;
    require!(Effect, attempts == 1, "a failed release must run once: it ran {attempts} times");
    world.must(host, "app rollback shop").await;
    world.must(host, "app start shop").await;
    // The program checks its orders as it starts.
    world.primary().await;
}
