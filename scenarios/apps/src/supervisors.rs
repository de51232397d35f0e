//! Drills: real supervisors and promotions meet one incident at a time, which must have its documented
//! outcome within its documented time. Under random faults almost any outage would be excusable.
//!
//! - `world` is the host: a real registry without consensus, and models of programs, replicas and links.
//!   It checks what must always hold, such as that a program starts with every acknowledged commit.
//! - `operator` has the commands and the waits from which drills are written.
//! - `steady` ends each drill: everything has recovered, nothing unexpected was logged, and an idle
//!   deployment does no needless work.
//! - The other modules have the drills. A seed selects one, and draws its sizes and delays.

mod crowds;
mod disks;
mod failovers;
mod followers;
mod machines;
mod operator;
mod promotions;
mod registry;
mod replicas;
mod services;
mod steady;
mod stops;
mod witnesses;
mod world;

use quorate_sim::trial::Named;
use quorate_sim::{Plan, Rng, scenarios};

use crate::fuzz::{Case, Check, Functions, repeated};
use world::{Checked, World};

pub(crate) static SCENARIOS: [Named; 11] = scenarios! { "supervisors", Functions;
    supervisor_disks "the disk of a primary or a standby hangs, is slow or is full, or its links fail" [];
    supervisor_replicas "replicas fail, are lost, migrated, restored, drained, added and removed" [];
    supervisor_stops "leases end, and programs are moved and nodes shut down while their last commits are slow" [];
    supervisor_registry "watches end, writes fail, nodes leave their cluster, and versions are deployed" [];
    supervisor_switchovers "a standby zone is promoted beside a primary that answers, and the handover is disturbed" [];
    supervisor_failovers "a standby zone is promoted by force, under the autonomous and the fail-safe policy" [];
    supervisor_witnesses "zones with a witness lose a site, a link or their disks" [];
    supervisor_followers "a standby zone's nodes and files fail, and its primary zone shuts down" [];
    supervisor_services "zones share services, and answer requests that are wrong or too many" [];
    supervisor_machines "standbys lack what the program needs, and containers are stopped and kept" [];
    supervisor_crowds "many singletons start together, on busy machines and after a power cut" [];
};

/// Lists drills as checks.
macro_rules! drills {
    ($($drill:ident),* $(,)?) => {
        &[$(|rng, _| super::perform(rng, stringify!($drill), $drill)),*]
    };
}
use drills;

fn perform(rng: &mut Rng, name: &str, drill: fn(&mut World) -> Checked) -> Checked {
    let mut world = World::new(Rng::new(rng.next_u64()));
    drill(&mut world).map_err(|report| world.explain(format!("{report}\nin the drill `{name}`")))
}

/// Consecutive seeds take the drills in turn.
fn one_of(seed: u64, drills: &[Check]) -> (Functions, Plan<Case>) {
    repeated(seed, drills[(seed % drills.len() as u64) as usize], 1)
}

fn supervisor_disks(seed: u64) -> (Functions, Plan<Case>) {
    one_of(seed, disks::DRILLS)
}

fn supervisor_replicas(seed: u64) -> (Functions, Plan<Case>) {
    one_of(seed, replicas::DRILLS)
}

fn supervisor_stops(seed: u64) -> (Functions, Plan<Case>) {
    one_of(seed, stops::DRILLS)
}

fn supervisor_registry(seed: u64) -> (Functions, Plan<Case>) {
    one_of(seed, registry::DRILLS)
}

fn supervisor_switchovers(seed: u64) -> (Functions, Plan<Case>) {
    one_of(seed, promotions::DRILLS)
}

fn supervisor_failovers(seed: u64) -> (Functions, Plan<Case>) {
    one_of(seed, failovers::DRILLS)
}

fn supervisor_witnesses(seed: u64) -> (Functions, Plan<Case>) {
    one_of(seed, witnesses::DRILLS)
}

fn supervisor_followers(seed: u64) -> (Functions, Plan<Case>) {
    one_of(seed, followers::DRILLS)
}

fn supervisor_services(seed: u64) -> (Functions, Plan<Case>) {
    one_of(seed, services::DRILLS)
}

fn supervisor_machines(seed: u64) -> (Functions, Plan<Case>) {
    one_of(seed, machines::DRILLS)
}

fn supervisor_crowds(seed: u64) -> (Functions, Plan<Case>) {
    one_of(seed, crowds::DRILLS)
}
