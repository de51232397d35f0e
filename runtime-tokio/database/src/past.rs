//! What a database was, now and then: a folder for who does not take each change, but looks every few seconds.
//!
//! Each look adds what differs from the one before. So a program that writes a thousand times a second costs as much as its pages,
//! not its commits, and nobody waits for it.

use crate::error::{Doing, Error};
use crate::folder::{Folder, To};
use crate::gathered::Gathered;
use crate::plan::{self, SNAPSHOTS};
use crate::sums::Pages;

/// What a folder has, and what its newest state is.
#[derive(Debug)]
pub struct Past {
    folder: Folder,
    pages: Pages,
    last: u64,
}

impl Past {
    /// Goes on with what is in a folder.
    pub fn open(folder: Folder) -> Result<Past, Error> {
        let last = folder.items()?.into_iter().map(|item| item.last).max().unwrap_or(0);
        let pages = match folder.sums() {
            Ok(image) => Pages { size: image.page_size, sums: image.sums.all().to_vec() },
            // What cannot be restored is no base: the whole database is added.
            Err(Error::BadChange { .. } | Error::Differs { .. } | Error::NotKept { .. }) => {
                Pages::default()
            }
            Err(error) => return Err(error),
        };
        Ok(Past { folder, pages, last })
    }

    /// The folder.
    #[must_use]
    pub fn folder(&self) -> &Folder {
        &self.folder
    }

    /// The number of the newest state; zero if there is none.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.last
    }

    /// What the database was at the last look: what is to be added is gathered beyond that.
    #[must_use]
    pub fn pages(&self) -> Pages {
        self.pages.clone()
    }

    /// Adds what a look has found, once it is complete.
    pub fn add(&mut self, mut gathered: Gathered) -> Result<(), Error> {
        let (header, pages) =
            gathered.follow(self.last).doing("complete what is kept in", self.folder.path())?;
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
    /// The time of the state that a moment leads to, in milliseconds since 1970: the last one that was kept until then.
    pub fn kept_at(&self, at_ms: u64) -> Result<u64, Error> {
        let plan = plan::plan(self.path(), &self.items()?, To::Moment(at_ms))?;
        plan.last().map_or(Ok(0), |last| last.header().map(|header| header.at_ms))
    }

    /// The number and the time of each state that a file leads to, in the order of their numbers.
    pub fn states(&self) -> Result<Vec<(u64, u64)>, Error> {
        let state = |item: &plan::Item| Ok((item.last, item.header()?.at_ms));
        let mut states = self.items()?.iter().map(state).collect::<Result<Vec<_>, Error>>()?;
        states.sort_unstable();
        states.dedup_by_key(|(number, _)| *number);
        Ok(states)
    }

    /// The time of the earliest state that can be restored; `None` if there is none.
    pub fn earliest(&self) -> Result<Option<u64>, Error> {
        let items = self.items()?;
        let whole = items.iter().filter(|item| item.first == 1);
        let times = whole.map(|item| item.header().map(|header| header.at_ms));
        times.collect::<Result<Vec<u64>, Error>>().map(|times| times.into_iter().min())
    }
}
