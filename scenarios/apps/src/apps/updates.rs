//! Rolling updates to a broken version, or of a pool that is missing an instance.
//!
//! Properties: a broken version takes down at most one instance of a pool or ring, however it
//! fails, wherever the placer tries it next, and however long it stays applied. At the end a good
//! version replaces it everywhere. An update never stops a pool's only ready instance while another
//! is due to start.

use quorate_sim::trial::Named;
use quorate_sim::{Fault, Plan, Rng, SimTime, scenarios, secs};

use super::kind::{Kind, SINGLE, pool};
use super::operations::{BadVersion, Flaw};
use super::plans::begun;
use super::{Act, Apps};

pub(crate) static SCENARIOS: [Named; 2] = scenarios! { "apps", Apps;
    app_bad_version "a pool or ring is updated to a version that is missing, exits, hangs, or crashes once it is ready" ["bad version applied", "application suspended on a node"];
    app_grows "a pool is scaled up and restarted before its new node has noticed, and stays available" [];
};

impl Apps {
    /// Returns the number of instances of `app` that were ready at `since` and still run.
    pub(super) fn ready_since_before(&self, app: &super::Name, since: SimTime) -> usize {
        let is_ready = |it: &&super::Program| it.ready.is_some_and(|ready| ready <= since);
        self.alive(app, since).filter(is_ready).count()
    }

    /// Checks that at most one instance of the good version has been lost.
    pub(super) fn survives_bad_versions(&self) -> Result<(), String> {
        for (app, BadVersion { flaw, since, ready }) in &self.bad_versions {
            let left = self.ready_since_before(app, *since);
            if left + 1 < *ready {
                return Err(format!(
                    "a bad version may take down at most one instance: {left} of {ready} \
                     instances of {app} remain (fault: {flaw:?})"
                ));
            }
        }
        Ok(())
    }
}

fn app_bad_version(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app bad version", 0);
    let nodes = 3 + rng.below(2) as usize;
    let kind = [pool(2), pool(3), Kind { ring: Some(6), ..SINGLE }][(seed % 3) as usize];
    let flaw = [Flaw::Missing, Flaw::Dies, Flaw::Hangs, Flaw::Crashes][rng.below(4) as usize];
    // Long enough for the first node to suspend the application and retry it.
    let mut plan = begun(&[kind], 110);
    plan = plan.op(SimTime::ms(10_000 + rng.below(3_000)), 0, Act::Release(0, Some(flaw)));
    // The operator applies another broken version, drains the failing node, or waits.
    let reaction = rng.below(3);
    if reaction == 0 {
        plan = plan.op(SimTime::ms(14_000 + rng.below(80_000)), 0, Act::Restart(0));
    }
    let apps = Apps { drains_failed_nodes: reaction == 1, ..Apps::new(nodes, &[kind]) };
    (apps, plan.op(SimTime::secs(105), 0, Act::Release(0, None)))
}

/// Node 1 starts late, so node 0 is the placer and runs the first instance.
fn app_grows(seed: u64) -> (Apps, Plan<Act>) {
    let kinds = [pool(1)];
    let restart = SimTime::ms(8_500 + Rng::stream(seed, "app grows", 0).below(2_000));
    let plan = begun(&kinds, 20)
        .fault(SimTime::ms(25), Fault::crash(1).lasting(secs(3)))
        .op(SimTime::secs(8), 1, Act::Lag(3_000))
        .op(SimTime::ms(8_100), 0, Act::Scale(0, 2))
        .op(restart, 0, Act::Restart(0));
    (Apps { checks_pool_available: true, ..Apps::new(2, &kinds) }, plan)
}
