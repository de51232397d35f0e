//! Selects the files of a folder that lead to a given state.

use std::fmt;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use quorate_platform::fs;

use crate::error::{Error, IoContext};
use crate::ltx::{Decoder, Header};

/// The level of snapshots. Single changes are at level zero, and compacted ones in between.
pub(crate) const SNAPSHOTS: u8 = 9;

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum To {
    /// The state after the last change.
    Newest,
    /// The state after the change with this number.
    Txid(u64),
    /// The state at this time, in milliseconds since the Unix epoch.
    Moment(u64),
}

impl fmt::Display for To {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            To::Newest => write!(f, "a database"),
            To::Txid(txid) => write!(f, "change {txid}"),
            To::Moment(at_ms) => write!(f, "the time {at_ms} ms after the Unix epoch"),
        }
    }
}

/// A change file in a folder, as described by its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChangeFile {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) level: u8,
    pub(crate) path: PathBuf,
}

impl ChangeFile {
    pub(crate) fn header(&self) -> Result<Header, Error> {
        let mut head = Vec::new();
        let file = fs::open(&self.path).doing("open", &self.path)?;
        file.take(100).read_to_end(&mut head).doing("read", &self.path)?;
        let bad = |error: io::Error| Error::BadChange {
            path: self.path.clone(),
            what: error.to_string(),
        };
        Ok(Decoder::new(&head[..]).map_err(bad)?.header())
    }
}

pub(crate) fn level(folder: &Path, level: u8) -> PathBuf {
    folder.join("ltx").join(level.to_string())
}

pub(crate) fn name(first: u64, last: u64) -> String {
    format!("{first:016x}-{last:016x}.ltx")
}

fn parse(name: &str) -> Option<(u64, u64)> {
    let (first, last) = name.strip_suffix(".ltx")?.split_once('-')?;
    let number = |text: &str| (text.len() == 16).then(|| u64::from_str_radix(text, 16).ok())?;
    Some((number(first)?, number(last)?))
}

/// Lists all change files, sorted by their first change.
pub(crate) fn list(folder: &Path) -> Result<Vec<ChangeFile>, Error> {
    let mut items = Vec::new();
    for number in 0..=SNAPSHOTS {
        let directory = level(folder, number);
        let entries = match fs::read_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries.doing("read", &directory)?,
        };
        for entry in entries {
            let entry = entry.doing("read", &directory)?;
            let numbers = entry.file_name().to_str().and_then(parse);
            let item =
                |(first, last)| ChangeFile { first, last, level: number, path: entry.path() };
            items.extend(numbers.map(item));
        }
    }
    items.sort_unstable();
    Ok(items)
}

/// Returns the files that lead to a state, in the order in which to apply them: the newest
/// snapshot, and then always the file that reaches furthest.
pub(crate) fn plan(folder: &Path, items: &[ChangeFile], to: To) -> Result<Vec<ChangeFile>, Error> {
    let mut last = if let To::Txid(txid) = to { txid } else { u64::MAX };
    if let To::Moment(at_ms) = to {
        // A change that follows one after `at_ms` is also too late, whatever its own timestamp is.
        for item in items {
            if item.last <= last && item.header()?.at_ms > at_ms {
                last = item.last.saturating_sub(1);
            }
        }
    }
    let allowed: Vec<&ChangeFile> = items.iter().filter(|item| item.last <= last).collect();
    let (plan, at, left) = chain(&allowed, 0);
    // A gap is an error if wanted changes follow it, and a change number must be reached exactly.
    let beyond = left && !matches!(to, To::Txid(_));
    if plan.is_empty() || beyond || matches!(to, To::Txid(txid) if at != txid) {
        let from = items.iter().filter(|item| item.first == 1).map(|item| item.last).min();
        let wanted = if beyond {
            let state =
                if to == To::Newest { "its newest state".to_owned() } else { to.to_string() };
            format!("{state}: change {} is missing", at + 1)
        } else {
            to.to_string()
        };
        return Err(Error::NotKept { folder: folder.to_owned(), wanted, from });
    }
    Ok(plan)
}

/// Returns the files that lead from change `from` to change `to`, excluding those that contain the
/// whole database.
pub(crate) fn after(
    folder: &Path,
    items: &[ChangeFile],
    from: u64,
    to: u64,
) -> Result<Vec<ChangeFile>, Error> {
    let changes: Vec<&ChangeFile> = items.iter().filter(|item| item.first > 1).collect();
    let (plan, at, _) = chain(&changes, from);
    if at < to {
        let wanted = format!("change {to} from change {from}");
        return Err(Error::NotKept { folder: folder.to_owned(), wanted, from: None });
    }
    Ok(plan)
}

/// Repeatedly picks the file that reaches furthest. Returns those files, the last change reached,
/// and whether more files follow after a gap.
fn chain(items: &[&ChangeFile], from: u64) -> (Vec<ChangeFile>, u64, bool) {
    let (mut at, mut next, mut chain) = (from, 0, Vec::<ChangeFile>::new());
    loop {
        let mut best: Option<&ChangeFile> = None;
        while let Some(item) = items.get(next).filter(|item| item.first <= at + 1) {
            next += 1;
            if item.last > best.map_or(at, |best| best.last) {
                best = Some(item);
            }
        }
        let Some(best) = best else { return (chain, at, next < items.len()) };
        at = best.last;
        chain.push(best.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(names: &[(u64, u64, u8)]) -> Vec<ChangeFile> {
        let item = |&(first, last, level)| ChangeFile { first, last, level, path: PathBuf::new() };
        let mut items: Vec<ChangeFile> = names.iter().map(item).collect();
        items.sort_unstable();
        items
    }

    fn planned(names: &[(u64, u64, u8)], to: To) -> Option<Vec<(u64, u64)>> {
        let plan = plan(Path::new("f"), &items(names), to).ok()?;
        Some(plan.iter().map(|item| (item.first, item.last)).collect())
    }

    #[test]
    fn the_plan_uses_the_fewest_files() {
        let names = [
            (1, 1, 0),
            (2, 2, 0),
            (3, 3, 0),
            (2, 3, 1),
            (1, 3, 9),
            (4, 4, 0),
            (4, 6, 1),
            (6, 7, 1),
        ];
        assert_eq!(planned(&names, To::Newest).unwrap(), [(1, 3), (4, 6), (6, 7)]);
        assert_eq!(planned(&names, To::Txid(2)).unwrap(), [(1, 1), (2, 2)]);
        assert_eq!(planned(&names, To::Txid(4)).unwrap(), [(1, 3), (4, 4)]);
        assert_eq!(planned(&names, To::Txid(5)), None, "change 5 was compacted with others");
        assert_eq!(planned(&[(1, 2, 0), (4, 4, 0)], To::Newest), None, "change 3 is missing");
        assert_eq!(planned(&[(1, 2, 0), (4, 4, 0)], To::Txid(2)).unwrap(), [(1, 2)]);
        assert_eq!(planned(&[], To::Newest), None);
    }

    #[test]
    fn only_the_names_of_changes_are_read() {
        assert_eq!(parse(&name(1, 255)), Some((1, 255)));
        for name in ["0000000000000001-0000000000000002.ltx.tmp", "1-2.ltx", "notes.txt"] {
            assert_eq!(parse(name), None, "{name}");
        }
    }
}
