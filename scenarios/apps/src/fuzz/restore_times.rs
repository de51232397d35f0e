//! An application with files goes back in time, although each database has its own restore points.

use quorate_core::apps::definition::release::Releases;
use quorate_core::replication::timeline::CHECK_INTERVAL_MS;
use quorate_core::supervisor::restore::RestoreTimes;
use quorate_sim::{Rng, ensure};

use super::Mark;
use super::generators::node;

const NOW_MS: u64 = 100_000;
const HOUR_MS: u64 = 3_600_000;

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    // Each write stores a file and a row that refers to it. One of them is the release's.
    let writes: Vec<u64> =
        (0..=rng.below(20)).map(|_| 10 * (1 + rng.below(NOW_MS / 10 - 1))).collect();
    let released_ms = rng.any(&writes);
    let mut releases = Releases::default();
    releases.begin("2", node(0), released_ms - 1);
    releases.finish_at("2", released_ms);
    let requested_ms = rng.any(&[released_ms - 1, NOW_MS, 1 + writes[0], NOW_MS / 2]);
    let mut times = RestoreTimes::new(Some(&releases), node(0), requested_ms, NOW_MS);
    let count = |until_ms: u64| writes.iter().filter(|it| **it <= until_ms).count();
    let [files, rows] = [true, false].map(|is_archive| {
        let first_ms = rng.below(CHECK_INTERVAL_MS);
        let checks = writes.iter().map(|it| (it + first_ms).next_multiple_of(CHECK_INTERVAL_MS));
        // The node also records a point just before the release, one database after the other.
        let exact_ms = released_ms - 1 - u64::from(is_archive);
        let points = checks.map(|it| it - first_ms).chain([0, exact_ms]);
        let point = |at_ms: u64| points.clone().filter(|it| *it <= at_ms).max();
        let point_ms = point(times.next_ms()).expect("the history begins at 0");
        times.on_points(is_archive, point_ms, point(times.recorded_by_ms()));
        count(point_ms)
    });
    ensure(rows <= files, "no restored row refers to a missing file", files, rows)?;
    let margin_ms = if requested_ms == released_ms - 1 { 0 } else { 3 * CHECK_INTERVAL_MS };
    let expected = count(requested_ms.saturating_sub(margin_ms));
    let promise = "a restore loses only the last seconds, and none before a release";
    ensure(rows >= expected, promise, format!("{expected} rows"), rows)?;
    times.undo_releases(&mut releases, 1);
    let is_skipped = releases.is_done("2") && rows < count(released_ms);
    ensure(!is_skipped, "a release that a restore undoes runs again", "it runs", "it is skipped")?;
    check_hourly(rng)
}

/// The older restore points have been merged into one an hour, though not equally far for each database.
fn check_hourly(rng: &mut Rng) -> Result<(), String> {
    let now_ms = 6 * HOUR_MS;
    let writes: Vec<u64> = (0..=rng.below(60)).map(|_| 1 + rng.below(now_ms)).collect();
    let requested_ms = rng.below(now_ms);
    let mut times = RestoreTimes::new(None, node(0), requested_ms, now_ms);
    let merged_until = [(); 2].map(|()| rng.below(6) * HOUR_MS);
    merged_until.into_iter().for_each(|until_ms| times.on_hourly_points(until_ms));
    let count = |until_ms: u64| writes.iter().filter(|it| **it <= until_ms).count();
    let [files, rows] = [true, false].map(|is_archive| {
        let until_ms = merged_until[usize::from(is_archive)];
        let delay_ms = rng.below(CHECK_INTERVAL_MS);
        let recorded = writes.iter().map(|it| it + delay_ms);
        let is_merged = |at_ms: u64| {
            at_ms < until_ms
                && recorded.clone().any(|it| it > at_ms && it / HOUR_MS == at_ms / HOUR_MS)
        };
        let points = recorded.clone().filter(|it| !is_merged(*it)).chain([0]);
        let point = |at_ms: u64| points.clone().filter(|it| *it <= at_ms).max();
        let point_ms = point(times.next_ms()).expect("the history begins at 0");
        times.on_points(is_archive, point_ms, point(times.recorded_by_ms()));
        count(point_ms)
    });
    ensure(rows <= files, "no row from an hourly point refers to a missing file", files, rows)?;
    let expected = count(requested_ms.saturating_sub(2 * HOUR_MS + 3 * CHECK_INTERVAL_MS));
    ensure(rows >= expected, "a restore goes back at most two points further", expected, rows)
}
