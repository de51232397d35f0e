//! What is kept, salvaged and deleted on a disk, and the other decisions that hosts leave to `core`.

mod backups;
mod copies;
mod crash;
mod delivery;
mod fence;
mod history;
mod import;
mod journal;
mod links;
mod memo;
mod quarantine;
mod rebuild;
mod relays;

use quorate_sim::trial::Named;
use quorate_sim::{Plan, scenarios};

use crate::fuzz::{Case, Functions, repeated};

pub(crate) static SCENARIOS: [Named; 14] = scenarios! { "storage", Functions;
    quarantine_pruning "files are quarantined and pruned, while the clock is set back" [];
    log_rebuilds "a store's log loses any of its records, and is rebuilt" ["checkpoint lost"];
    journal_damage "a voter's journal is damaged, lost or replaced by a copy, and its recovery crashes after any step" ["records salvaged", "only copy left alone"];
    copied_directories "a copied data directory and its secondary stores are opened in any order, with a crash after any step" ["store refused"];
    directory_memos "a program restarts beside its directory after failovers, restores, reboots, unmounts and interrupted extractions" ["imported"];
    fence_lifting "a restored phone syncs with some members, and an operator's `--trust-disk` is interrupted" ["lifted"];
    backup_policies "complete and partial backups of two nodes expire by count or by age, while the clock steps" ["deleted"];
    backup_sources "a backup chooses among replicas that are outdated, down, migrated or mounted" [];
    stack_deliveries "a stack's files and mounts are edited, its services write, and its deploys fail or crash, after a take-over and between failovers" ["conflict", "set aside", "copied", "failed", "taken over"];
    etcd_imports "an import follows an etcd whose watch breaks and leaves revisions out" ["gap"];
    history_files "a database's change files are merged, lost and expired, and any state is restored" ["gap"];
    dial_schedule "a peer fails and returns, while another supplies false addresses" [];
    link_queues "frames of every class and size are queued and sent, with or without fragments" [];
    relay_disagreements "Nostr relays delay, withhold and forge maintainers' votes" [];
};

fn quarantine_pruning(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, quarantine::check, 10)
}

fn log_rebuilds(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, rebuild::check, 100)
}

fn journal_damage(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, journal::check, 100)
}

fn copied_directories(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, copies::check, 100)
}

fn directory_memos(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, |rng, mark| memo::check(rng, mark).and_then(|()| memo::check_repair(rng)), 20)
}

fn fence_lifting(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, fence::check, 100)
}

fn backup_policies(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, backups::check_retention, 10)
}

fn backup_sources(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, backups::check_sources, 30)
}

fn stack_deliveries(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, delivery::check, 40)
}

fn etcd_imports(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, import::check, 50)
}

fn history_files(seed: u64) -> (Functions, Plan<Case>) {
    repeated(
        seed,
        |rng, mark| history::check(rng, mark).and_then(|()| history::check_stops(rng)),
        100,
    )
}

fn dial_schedule(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, links::check_dials, 2)
}

fn link_queues(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, links::check_queues, 4)
}

fn relay_disagreements(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, relays::check, 50)
}
