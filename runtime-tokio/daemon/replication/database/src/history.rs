//! The point-in-time history of a database: a folder that records its state every few seconds
//! instead of every change.
//!
//! Each recorded state contains the pages that differ from the previous one. The cost therefore
//! depends on the number of changed pages rather than of commits, and no commit waits for the
//! history.

use crate::checksum::Pages;
use crate::error::{Error, IoContext};
use crate::folder::{Folder, To};
use crate::page_diff::Gathered;
use crate::plan::{self, SNAPSHOTS};

/// A database's point-in-time history: a folder, and the checksums of its newest state.
#[derive(Debug)]
pub struct Past {
    folder: Folder,
    pages: Pages,
    last: u64,
}

impl Past {
    /// Opens the history in `folder`, to continue it.
    pub fn open(folder: Folder) -> Result<Past, Error> {
        let last = folder.items()?.into_iter().map(|item| item.last).max().unwrap_or(0);
        let pages = match folder.sums() {
            Ok(image) => Pages { size: image.page_size, sums: image.sums.all().to_vec() },
            // A state that cannot be restored is unusable as a base, so the next one contains the
            // whole database.
            Err(Error::BadChange { .. } | Error::Differs { .. } | Error::NotKept { .. }) => {
                Pages::default()
            }
            Err(error) => return Err(error),
        };
        Ok(Past { folder, pages, last })
    }

    /// Returns the history's folder.
    #[must_use]
    pub fn folder(&self) -> &Folder {
        &self.folder
    }

    /// Returns the number of the newest state, or zero if there is none.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Returns the page checksums of the newest state. The next state is gathered relative to them.
    #[must_use]
    pub fn pages(&self) -> Pages {
        self.pages.clone()
    }

    /// Adds completed gathered pages as a new state, unless nothing has changed.
    pub fn add(&mut self, mut gathered: Gathered) -> Result<(), Error> {
        let (header, pages) =
            gathered.renumber(self.last).doing("add a state to", self.folder.path())?;
        if pages == self.pages {
            return Ok(());
        }
        let level = if header.is_whole() && header.last > 1 { SNAPSHOTS } else { 0 };
        self.folder.write(level, &header, |out| gathered.write_file(out))?;
        (self.pages, self.last) = (pages, header.last);
        Ok(())
    }
}

impl Folder {
    /// Returns the time of the last state recorded up to `at_ms`, in milliseconds since the Unix
    /// epoch.
    pub fn kept_at(&self, at_ms: u64) -> Result<u64, Error> {
        let plan = plan::plan(self.path(), &self.items()?, To::Moment(at_ms))?;
        plan.last().map_or(Ok(0), |last| last.header().map(|header| header.at_ms))
    }

    /// Returns the number and time of each state that a file leads to, sorted by number.
    pub fn states(&self) -> Result<Vec<(u64, u64)>, Error> {
        let state = |item: &plan::ChangeFile| Ok((item.last, item.header()?.at_ms));
        let mut states = self.items()?.iter().map(state).collect::<Result<Vec<_>, Error>>()?;
        states.sort_unstable();
        states.dedup_by_key(|(number, _)| *number);
        Ok(states)
    }

    /// Returns the time of the earliest state that can be restored, or `None` if there is none.
    pub fn earliest(&self) -> Result<Option<u64>, Error> {
        let items = self.items()?;
        let whole = items.iter().filter(|item| item.first == 1);
        let times = whole.map(|item| item.header().map(|header| header.at_ms));
        times.collect::<Result<Vec<u64>, Error>>().map(|times| times.into_iter().min())
    }
}
