//! The next unused seed of each scenario.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::ops::Range;
use std::path::Path;

use crate::error::{Error, Result};

/// Lower seeds are left to `cargo test` and to runs by hand.
const FIRST_SEED: u64 = 1_000_000;

/// Durably reserves seeds before they run, so a killed campaign can skip some but never repeat any.
pub(crate) fn reserve(folder: &Path, scenario: &str, count: u64) -> Result<Range<u64>> {
    fs::create_dir_all(folder)?;
    let lock = File::create(folder.join("lock"))?;
    lock.lock()?;
    let path = folder.join(format!("{scenario}.next"));
    let damaged = || Error::Failed(format!("{} must hold the next seed", path.display()));
    let first: u64 = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => FIRST_SEED,
        text => text?.trim().parse().map_err(|_| damaged())?,
    };
    let end = first.checked_add(count).ok_or_else(damaged)?;
    let unfinished = folder.join("unfinished");
    let mut file = File::create(&unfinished)?;
    writeln!(file, "{end}")?;
    file.sync_all()?;
    fs::rename(unfinished, &path)?;
    File::open(folder)?.sync_all()?;
    Ok(first..end)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use xshell::Shell;

    use super::*;

    #[test]
    fn concurrent_campaigns_never_share_a_seed() {
        let folder = Shell::new().unwrap().create_temp_dir().unwrap();
        let campaign = || -> Vec<u64> {
            (0..10).flat_map(|_| reserve(folder.path(), "mesh", 3).unwrap()).collect()
        };
        let mut seeds = thread::scope(|scope| {
            let other = scope.spawn(campaign);
            [campaign(), other.join().unwrap()].concat()
        });
        seeds.sort_unstable();
        assert!(seeds.into_iter().eq(FIRST_SEED..FIRST_SEED + 60));
        assert_eq!(reserve(folder.path(), "cluster", 1).unwrap().start, FIRST_SEED);
    }

    #[test]
    fn a_damaged_ledger_does_not_start_over() {
        let folder = Shell::new().unwrap().create_temp_dir().unwrap();
        fs::write(folder.path().join("mesh.next"), "").unwrap();
        assert!(reserve(folder.path(), "mesh", 1).is_err());
    }
}
