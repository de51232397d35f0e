//! An application with a database and a volume or `files` goes back in time, although each has its own restore points.

use quorate_core::apps::record::{App, Key};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::procedures::restore::{History, Plan, plan};
use quorate_core::procedures::{Error, Refusal};
use quorate_core::replication::timeline::CHECK_INTERVAL_MS;
use quorate_sim::Rng;
use serde_json::json;

use super::world::{World, parse};

const MINUTE_MS: u64 = 60_000;

/// The restore points after `writes`, each of which has stored a file and then a row that refers to it.
struct Points {
    rows: Vec<u64>,
    files: Vec<u64>,
    period_ms: u64,
}

/// Returns the times of the checks that have found a change, but only the last of each `period_ms`.
fn recorded(rng: &mut Rng, writes: &[u64], period_ms: u64) -> Vec<u64> {
    let phase_ms = rng.below(CHECK_INTERVAL_MS);
    let check = |ms: &u64| (ms + phase_ms).next_multiple_of(CHECK_INTERVAL_MS) - phase_ms;
    let all = Vec::from_iter(writes.iter().map(check));
    let is_merged = |ms: &u64| all.iter().any(|it| it > ms && it / period_ms == ms / period_ms);
    all.iter().copied().filter(|ms| !is_merged(ms)).chain([0]).collect()
}

impl History for Points {
    type Error = ();

    async fn restore_point(
        &self,
        app: &App,
        database: &Name,
        at_ms: Option<u64>,
        _: Vec<NodeId>,
    ) -> Result<Option<u64>, ()> {
        let is_own = app.definition.own_databases().any(|(name, _)| name == database);
        let points = if is_own { &self.rows } else { &self.files };
        Ok(points.iter().copied().filter(|ms| Some(*ms) <= at_ms).max())
    }

    fn period_ms(&self, app: &App, database: &Name, _: u64) -> u64 {
        if app.definition.is_image(database) { self.period_ms } else { 0 }
    }
}

pub(super) fn check(rng: &mut Rng) -> Result<(), String> {
    let world = &World::new(rng);
    world.failure_period.set(0);
    // The names of the parts must not decide their order.
    let database: Name = parse(json!(rng.any(&["accounts", "wiki"])));
    let mut definition = json!({ "name": "blog", "run": ["/a"] });
    definition["database"][database.as_str()] = json!({ "path": "a.db" });
    let has_volume = !rng.one_in(3);
    match has_volume {
        true => definition["volume"] = json!({ "media": { "path": "media" } }),
        false => definition["files"] = json!(["media"]),
    }
    let app: App = parse(json!({ "build": 1, "stopped": true, "definition": definition }));
    let name = &app.definition.name;
    world.put(Key::App(name.clone()).text(), &app);

    let period_ms = if has_volume { rng.any(&[5_000, 15 * MINUTE_MS]) } else { 1 };
    let span_ms = 2 * MINUTE_MS + 3 * period_ms;
    let ago = |rng: &mut Rng| world.now_ms.get() - CHECK_INTERVAL_MS - rng.below(span_ms);
    let writes = Vec::from_iter((0..=rng.below(30)).map(|_| ago(rng)));
    let points = Points {
        rows: recorded(rng, &writes, 1),
        files: recorded(rng, &writes, period_ms),
        period_ms,
    };
    let registry = world.registry(0);
    let plan_at = |part, at_ms| world.run(plan(&registry, &points, name, part, Some(at_ms)));
    let chosen = |plan: &Plan| Vec::from_iter(plan.targets.iter().map(|it| it.point_ms));

    let at_ms = ago(rng);
    let first =
        plan_at(None, at_ms).map_err(|error| format!("the restore has failed: {error:?}"))?;
    let count = |is_own: bool| {
        let target = first.targets.iter().find(|it| (it.database == database) == is_own);
        writes.iter().filter(|ms| Some(**ms) <= target.and_then(|it| it.point_ms)).count()
    };
    world.ensure(count(true) <= count(false), "no restored row refers to a missing file");
    let again = first.instant_ms().and_then(|at_ms| plan_at(None, at_ms).ok());
    let is_same = again.is_some_and(|again| chosen(&again) == chosen(&first));
    world.ensure(is_same, "a restore to the time of a preview has the state of that preview");
    let alone = plan_at(Some(&database), at_ms).err();
    world.ensure(
        alone == Some(Error::Refused(Refusal::PartsBelongTogether)),
        "rows do not go back without their files",
    );
    world.result()
}
