//! Lists the change files of a folder, among which [`change_files`] selects.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use quorate_platform::fs;
use quorate_replication::change_files::{self, Plan, To};

use crate::error::{Error, IoContext};
use crate::ltx::{Decoder, Header};

/// The level of snapshots. Single changes are at level zero, and compacted ones in between.
pub(crate) const SNAPSHOTS: u8 = 9;
/// The levels of the files with the changes of one minute, and of one hour.
pub(crate) const MINUTES: u8 = 1;
pub(crate) const HOURS: u8 = 2;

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

impl change_files::File for ChangeFile {
    type Error = Error;

    fn first(&self) -> u64 {
        self.first
    }

    fn last(&self) -> u64 {
        self.last
    }

    fn at_ms(&self) -> Result<u64, Error> {
        Ok(self.header()?.at_ms)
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

/// Returns the files that lead to a state, in the order in which to apply them.
pub(crate) fn plan(folder: &Path, items: &[ChangeFile], to: To) -> Result<Vec<ChangeFile>, Error> {
    let wanted = match change_files::plan(items, to)? {
        Plan::Apply(files) => return Ok(files.into_iter().cloned().collect()),
        Plan::Gap(missing) if to == To::Newest => {
            format!("its newest state: change {missing} is missing")
        }
        Plan::Gap(missing) => format!("{to}: change {missing} is missing"),
        Plan::NotKept => to.to_string(),
    };
    let from = items.iter().filter(|item| item.first == 1).map(|item| item.last).min();
    Err(Error::NotKept { folder: folder.to_owned(), wanted, from })
}

/// Returns the files that lead from change `from` to change `to`, excluding those that contain the
/// whole database.
pub(crate) fn after(
    folder: &Path,
    items: &[ChangeFile],
    from: u64,
    to: u64,
) -> Result<Vec<ChangeFile>, Error> {
    let Some(files) = change_files::after(items, from, to) else {
        let wanted = format!("change {to} from change {from}");
        return Err(Error::NotKept { folder: folder.to_owned(), wanted, from: None });
    };
    Ok(files.into_iter().cloned().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_changes_are_read() {
        assert_eq!(parse(&name(1, 255)), Some((1, 255)));
        for name in ["0000000000000001-0000000000000002.ltx.tmp", "1-2.ltx", "notes.txt"] {
            assert_eq!(parse(name), None, "{name}");
        }
    }
}
