//! An import that reports its end has every write that etcd had acknowledged when it was told to stop.

use quorate_etcd_admin::import::{Error, Progress};
use quorate_sim::{Rng, ensure, require};

use crate::fuzz::Mark;

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let copied = 1 + rng.below(5).cast_signed();
    let is_refused = Progress::begin(copied, rng.below(1 << 20)).is_err();
    ensure(is_refused, "the registry's revisions stay above etcd's", "a refusal", "an import")?;
    let mut progress = Progress::begin(copied, 1 << 40).map_err(|error| format!("{error:?}"))?;

    let dropped = rng.one_in(3).then(|| copied + 1 + rng.below(8).cast_signed());
    let mut etcd = copied;
    let mut applied: Vec<i64> = (1..=copied).collect();
    let mut watch = progress.watch_from();
    let mut stopped_at = None;
    for round in 0..200 {
        if progress.has_caught_up() {
            let promise = "the import ends with every acknowledged write";
            ensure(stopped_at.is_some(), promise, "it follows until it is stopped", "its end")?;
            applied.dedup();
            let expected: Vec<i64> =
                (1..=progress.revision().max(stopped_at.unwrap_or(0))).collect();
            return require(promise, &expected, &applied);
        }
        etcd += rng.below(3).cast_signed();
        if stopped_at.is_none() && (rng.one_in(8) || round == 20) {
            progress.stop_at(etcd);
            stopped_at = Some(etcd);
        }
        if rng.one_in(5) {
            watch = progress.watch_from();
        }
        let end = (watch + rng.below(5).cast_signed()).min(etcd + 1);
        for revision in (watch..end).filter(|it| Some(*it) != dropped) {
            // A transaction has several events.
            for _ in 0..=rng.below(2) {
                if let Err(error) = progress.on_event(revision) {
                    mark("gap");
                    return require("only a gap fails it", &dropped.map(Error::Gap), &Some(error));
                }
                applied.push(revision);
            }
        }
        watch = end;
    }
    Err(format!("the import never ends: {progress:?}"))
}
