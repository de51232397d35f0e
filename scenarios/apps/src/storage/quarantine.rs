//! The newest quarantined files and the original ones are never deleted, and the others do not pile up.

use quorate_core::replication::quarantine::{Added, select_pruned};
use quorate_sim::{Rng, ensure, require};

use crate::fuzz::Mark;

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let limit = rng.below(5) as usize;
    let is_clock_right = rng.one_in(2);
    let mut files: Vec<(Added<u64>, u64)> = Vec::new();
    let mut originals = Vec::new();
    let mut others = Vec::new();
    for file in 0..20 {
        if rng.one_in(5) {
            files.push((Added::Original, file));
            originals.push(file);
            continue;
        }
        others.push(file);
        rng.shuffle(&mut files);
        let pruned = select_pruned(files.iter().copied().chain([(Added::JustNow, file)]), limit);
        files.push((Added::At(if is_clock_right { file } else { rng.below(20) }), file));
        files.retain(|(_, file)| !pruned.contains(file));

        let kept = others.len().min(limit.max(1));
        let newest = &others[others.len() - if is_clock_right { kept } else { 1 }..];
        for file in originals.iter().chain(newest) {
            let is_kept = files.iter().any(|it| it.1 == *file);
            ensure(is_kept, "original and recent files are kept", file, format_args!("{files:?}"))?;
        }
        require("the quarantine is bounded", &(originals.len() + kept), &files.len())?;
    }
    Ok(())
}
