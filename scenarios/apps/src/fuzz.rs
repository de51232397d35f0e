//! Fuzzing of single state machines, and of the functions and tables that hosts call directly. Each
//! receives random input, far more varied than a cluster produces in a run, and its output is
//! checked against the guides.

mod backups;
mod calls;
mod claims;
mod collections;
mod conflicts;
mod definitions;
mod delivery;
mod deploys;
mod directories;
mod etcd_admin;
mod extraction;
mod formats;
mod generators;
mod grammar;
mod hooks;
mod jobs;
mod mirrored;
mod placer;
mod records;
mod removals;
mod restore_times;
mod retention;
mod scrubbing;
mod secrets;
mod subjects;
mod switchover;
mod traffic;
mod versions;
mod virtual_ip;

use quorate_core::apps::activation::{Activation, Event};
use quorate_sim::trial::Named;
use quorate_sim::{HostCx, Plan, Rng, SimTime, System, View, joined, scenarios};
use serde::{Deserialize, Serialize};

pub(crate) static OF_APPS: [Named; 17] = scenarios! { "apps", Functions;
    app_definitions "definitions with every option, at and beyond its limits, are accepted or rejected as documented" ["read", "refused"];
    app_grammar "definitions that are generated from their type are checked, stored and kept from older nodes" ["new setting"];
    mirror_deletions "members that lag list blobs at mirrors that share a bucket, and logs are rolled back and uploaded" ["blob unlisted", "upload skipped"];
    service_catalog "service instances register, become unhealthy and deregister, and are looked up, watched and called" *calls::MARKS;
    app_placer "one placer with arbitrary registry contents, over seconds or days" *placer::MARKS;
    app_holding "one virtual IP receives arbitrary responses from its OS and link, at any time" *virtual_ip::MARKS;
    app_hooks "one agent's singleton moves, crashes, stops and is misplaced, while its hooks take time and fail" *hooks::MARKS;
    app_records "registry keys of every kind are written, deleted, made unreadable and looked up" *records::MARKS;
    snapshot_retention "snapshots are shipped, pruned and restored over months, with failovers, wrong clocks, corruption and a second mesh" *retention::MARKS;
    app_deploys "nodes order a certificate for months while they and the authority fail, and pin images" ["renewed"];
    app_jobs "a job runs for a month, while its primary fails and clocks are set back" [];
    app_versions "versions are deployed in any order, while release commands fail and trials are cut short" [];
    app_backups "an application is restored with or without its databases and zones, on any node" [];
    app_restore_times "an application with files is restored to any time around a release" [];
    app_traffic "an observer follows a singleton that moves, fails its checks and changes its host name" [];
    app_secrets "nodes pass a secret on, while they rotate their keys and are removed" [];
    etcd_administration "etcd's users, roles, members and alarms are changed at random" ["authentication enabled"];
};

pub(crate) static OF_DIRECTORIES: [Named; 2] = scenarios! { "directories", Functions;
    directory_captures "captures of a directory that changes while it is read" *directories::MARKS;
    directory_starts "a program starts beside an archive and a local directory in any state, with any exclusions" [];
};

pub(crate) static OF_LIBRARIES: [Named; 2] = scenarios! { "libraries", Functions;
    collections "ordered and copy-on-write collections grow, shrink, are split and are cloned" [];
    scrubber_pace "the scrubber reads at any rate from disks of any speed" [];
};

pub(crate) static OF_ZONES: [Named; 2] = scenarios! { "zones", Functions;
    zone_claims "three zones exchange their status with any delay, while operators request, cancel and force promotions" *claims::MARKS;
    zone_switchover "two zones of three nodes replicate step by step and are promoted with --lossless, while \
         nodes crash, leave and lose quorum" *switchover::MARKS;
};

pub(crate) static OF_EVENTS: [Named; 1] = scenarios! { "events", Functions;
    event_subjects "subjects of every shape are subscribed to, announced, delivered and expired" *joined![delivery::MARKS, &["announces everything", "subscribes to everything"]];
};

/// A fuzzing case, with the seed of its input.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Case {
    Definition(u64),
    Words(u64),
    Subjects(u64),
    Telling(u64),
    MirroredBlobs(u64),
    Uploads(u64),
    /// Runs the function that was given to [`repeated`].
    Given(u64),
}

/// A system of one idle node, whose operations run the fuzzing cases.
#[derive(Clone, Debug)]
pub struct Functions(Option<Check>);

/// Records a coverage mark.
pub type Mark<'a> = &'a dyn Fn(&'static str);

/// Draws one case, and returns the report of a violated property.
pub type Check = fn(&mut Rng, Mark<'_>) -> Result<(), String>;

impl System for Functions {
    type Machine = Activation;
    type Op = Case;

    fn nodes(&self) -> usize {
        1
    }

    fn boot(&self, _: usize) -> Activation {
        Activation::default()
    }

    fn op(&mut self, _: usize, case: Case, cx: &mut HostCx<'_, Self>) {
        let (rng, mark) = (|seed| Rng::stream(seed, "case", 0), |name| cx.mark(name));
        let judged = match case {
            Case::Definition(seed) => definitions::judge(&mut rng(seed), &mark),
            Case::Words(seed) => {
                formats::judge(&mut rng(seed)).and_then(|()| conflicts::check(&mut rng(seed)))
            }
            Case::Subjects(seed) => subjects::judge(&mut rng(seed), &mark),
            Case::Telling(seed) => delivery::judge(&mut rng(seed), &mark),
            Case::MirroredBlobs(seed) => mirrored::judge_blobs(&mut rng(seed), &mark),
            Case::Uploads(seed) => mirrored::judge_uploads(&mut rng(seed), &mark),
            Case::Given(seed) => self.0.map_or(Ok(()), |check| check(&mut rng(seed), &mark)),
        };
        if let Err(wrong) = judged {
            cx.fail(wrong);
        }
    }

    fn event(&mut self, _: usize, _: Event, _: &mut HostCx<'_, Self>) {}

    fn converged(&mut self, _: &View<'_, Self>) -> Result<(), String> {
        Ok(())
    }
}

/// Checks that the actual value `is` equals the expected value `meant`. `what` names the property
/// in the failure report.
fn check_equal<T: PartialEq + std::fmt::Debug>(what: &str, is: T, meant: T) -> Result<(), String> {
    if is == meant { Ok(()) } else { Err(quorate_sim::mismatch(what, &meant, &is)) }
}

fn cases(seed: u64, kinds: &[fn(u64) -> Case], count: u64) -> (Functions, Plan<Case>) {
    let mut rng = Rng::stream(seed, "cases", 0);
    let add = |plan: Plan<Case>, at| {
        let kind = rng.any(kinds);
        plan.op(SimTime::ms(1 + at), 0, kind(rng.next_u64()))
    };
    (Functions(None), (0..count).fold(Plan::calm(SimTime::secs(1)), add))
}

/// Returns a run of `count` cases of one check.
pub fn repeated(seed: u64, check: Check, count: u64) -> (Functions, Plan<Case>) {
    (Functions(Some(check)), cases(seed, &[Case::Given], count).1)
}

fn collections(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, collections::check, 3)
}

fn scrubber_pace(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, scrubbing::check, 20)
}

fn app_hooks(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, hooks::check, 4)
}

fn app_deploys(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, deploys::check, 10)
}

fn app_jobs(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, jobs::check, 3)
}

fn app_versions(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, versions::check, 20)
}

fn app_backups(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, backups::check, 200)
}

fn app_restore_times(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, restore_times::check, 100)
}

fn app_traffic(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, traffic::check, 8)
}

fn app_secrets(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, secrets::check, 4)
}

fn etcd_administration(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, etcd_admin::check, 4)
}

fn directory_captures(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, directories::check, 4)
}

fn directory_starts(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, extraction::check, 200)
}

fn app_definitions(seed: u64) -> (Functions, Plan<Case>) {
    cases(seed, &[Case::Definition, Case::Definition, Case::Words], 300)
}

fn app_grammar(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, grammar::judge, 4)
}

fn mirror_deletions(seed: u64) -> (Functions, Plan<Case>) {
    cases(seed, &[Case::MirroredBlobs, Case::Uploads], 8)
}

fn service_catalog(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, calls::judge, 3)
}

fn event_subjects(seed: u64) -> (Functions, Plan<Case>) {
    cases(seed, &[Case::Subjects, Case::Telling, Case::Telling], 12)
}

fn app_placer(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, placer::judge, 12)
}

fn app_holding(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, virtual_ip::judge, 200)
}

fn app_records(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, records::judge, 2)
}

fn snapshot_retention(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, retention::judge, 2)
}

fn zone_switchover(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, switchover::judge, 4)
}

fn zone_claims(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, claims::check, 10)
}
