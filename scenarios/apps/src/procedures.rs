//! Restores, releases, jobs and the other procedures, interleaved and cut at any step.

mod backups_following;
mod backups_parts;
mod backups_retention;
mod backups_shipping;
mod certificates;
mod comebacks;
mod commands;
mod dns;
mod dns_providers;
mod instants;
mod jobs;
mod new_node;
mod notifications;
mod records;
mod releases;
mod restores;
mod secrets;
mod site;
mod undos;
mod versions;
mod waiting;
mod world;

use quorate_sim::trial::Named;
use quorate_sim::{Plan, scenarios};

use crate::fuzz::{Case, Functions, repeated};

pub(crate) static SCENARIOS: [Named; 17] = scenarios! { "procedures", Functions;
    procedure_restores "databases are restored while nodes crash, fail over and lose the lock, and requests fail" *restores::MARKS;
    procedure_comebacks "a backup is restored into a running cluster again and again, while nodes crash and pause, and its applications write" *comebacks::MARKS;
    procedure_releases "a release command runs, fails and is interrupted, on a singleton or a pool" ["released", "failed"];
    procedure_commands "versions are deployed and applied during earlier deploys, and to a stopped application" [];
    procedure_versions "old artifacts are pruned, and a stack's services crash after a deploy or a failover" [];
    procedure_waits "a replica records restore points while it is cut off, and replies arrive during a sync" ["recorded"];
    procedure_jobs "the instances of a pool share a job, while they crash and their requests fail" ["ran"];
    procedure_ingress "nodes order a certificate and pass a secret on, while they crash and their requests fail" ["issued"];
    procedure_records "applications are linked to zones, taken over and removed, and a new node's restore is interrupted" [];
    procedure_shipping "a primary ships snapshots and increments, while uploads fail or arrive late, it restarts, and the location is emptied" ["shipped", "upload failed"];
    procedure_retention "retention runs while primaries and an operator store snapshots and increments" ["snapshot deleted"];
    procedure_backup_parts "a backup copies databases from replicas that fail in the middle" ["complete", "incomplete"];
    procedure_backup_setting "nodes take turns at the cluster's backup, while they crash and pause, and its location fails or is emptied" ["caught up"];
    procedure_undos "failed release commands are undone, while nodes crash or lose the lock, and clients and an operator write" *undos::MARKS;
    procedure_instants "a database goes back in time with a volume or files, which have restore points of their own" [];
    procedure_notify "checks fail, recover and flap, while the node that tells the webhooks crashes or pauses, and requests fail" ["told"];
    procedure_dns "servers die, return and flap, while the node that publishes their addresses crashes or pauses, and requests fail" ["published"];
};

fn procedure_restores(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, restores::check, 4)
}

fn procedure_comebacks(seed: u64) -> (Functions, Plan<Case>) {
    repeated(
        seed,
        |rng, mark| comebacks::check(rng, mark).and_then(|()| comebacks::check_choice(rng)),
        2,
    )
}

fn procedure_releases(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, releases::check, 10)
}

fn procedure_undos(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, undos::check, 2)
}

fn procedure_instants(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, |rng, _| instants::check(rng), 20)
}

fn procedure_notify(seed: u64) -> (Functions, Plan<Case>) {
    repeated(
        seed,
        |rng, mark| notifications::check(rng, mark).and_then(|()| secrets::check_webhooks(rng)),
        1,
    )
}

fn procedure_dns(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, dns::check, 1)
}

fn procedure_commands(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, |rng, _| commands::check(rng), 5)
}

fn procedure_versions(seed: u64) -> (Functions, Plan<Case>) {
    repeated(
        seed,
        |rng, _| versions::check_artifacts(rng).and_then(|()| versions::check_services(rng)),
        10,
    )
}

fn procedure_waits(seed: u64) -> (Functions, Plan<Case>) {
    repeated(
        seed,
        |rng, mark| waiting::check_history(rng, mark).and_then(|()| waiting::check_replies(rng)),
        10,
    )
}

fn procedure_jobs(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, jobs::check, 2)
}

fn procedure_ingress(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, |rng, mark| certificates::check(rng, mark).and_then(|()| secrets::check(rng)), 1)
}

fn procedure_records(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, |rng, _| records::check(rng).and_then(|()| new_node::check(rng)), 20)
}

fn procedure_shipping(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, backups_shipping::check, 4)
}

fn procedure_retention(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, backups_retention::check, 2)
}

fn procedure_backup_setting(seed: u64) -> (Functions, Plan<Case>) {
    repeated(
        seed,
        |rng, mark| {
            backups_following::check(rng, mark)
                .and_then(|()| backups_following::check_applications(rng))
        },
        1,
    )
}

fn procedure_backup_parts(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, backups_parts::check, 20)
}
