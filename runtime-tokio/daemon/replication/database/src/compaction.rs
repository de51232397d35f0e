//! Compaction and retention of a folder's files.
//!
//! Each change is a separate file at first. Later the changes of each minute are merged into one
//! file, so that a busy day does not produce a million files. From then on the database can be
//! restored to the end of each minute. On request, old minutes are merged into hours. Snapshots are
//! made periodically, and files that no time within the retention period needs are removed.

use std::collections::BTreeMap;
use std::io::BufReader;
use std::time::Duration;

use quorate_platform::fs;
use quorate_replication::change_files::expired;

use crate::checksum::lock_page;
use crate::error::{Error, IoContext};
use crate::folder::{Folder, To, now_ms};
use crate::image::file_page;
use crate::ltx::{Decoder, Encoder, Header};
use crate::plan::{ChangeFile, HOURS, MINUTES, SNAPSHOTS};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// Maximum compressed size of the changes merged into one file, in bytes. A larger change is left
/// as it is.
const MAX_MERGE_BYTES: u64 = 16 << 20;

/// The retention policy of a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Time for which each change remains a separate file.
    pub single: Duration,
    /// Interval between snapshots.
    pub snapshots: Duration,
    /// The retention period: the database can be restored to any time this far back.
    pub keep: Duration,
}

impl Default for Retention {
    fn default() -> Retention {
        let hours = |hours: u64| Duration::from_secs(hours * 3_600);
        Retention { single: Duration::from_secs(300), snapshots: hours(24), keep: hours(7 * 24) }
    }
}

impl Folder {
    /// Merges changes, makes a snapshot, and removes expired files, each if it is due.
    pub fn tidy(&self, retention: &Retention) -> Result<(), Error> {
        self.tidy_at(retention, now_ms())
    }

    /// Like `tidy`, with `now_ms` as the current time.
    pub fn tidy_at(&self, retention: &Retention, now_ms: u64) -> Result<(), Error> {
        self.tidy_around(retention, now_ms, 0)
    }

    /// Like `tidy_at`, but the state at `exact_ms` is not merged with later ones.
    pub fn tidy_around(
        &self,
        retention: &Retention,
        now_ms: u64,
        exact_ms: u64,
    ) -> Result<(), Error> {
        self.tidy_around_all(retention, now_ms, &[exact_ms])
    }

    /// Like `tidy_around`, for several times.
    pub fn tidy_around_all(
        &self,
        retention: &Retention,
        now_ms: u64,
        exact_ms: &[u64],
    ) -> Result<(), Error> {
        let before = |age: Duration| now_ms.saturating_sub(age.as_millis() as u64);
        self.merge_periods(MINUTES, MINUTE_MS, before(retention.single), exact_ms)?;
        self.snapshot(before(retention.snapshots))?;
        self.remove(before(retention.keep))
    }

    /// Merges each hour's changes into one file, for the hours before `before_ms`. The states at
    /// `exact_ms` are not merged with later ones.
    pub fn merge_hours(&self, before_ms: u64, exact_ms: &[u64]) -> Result<(), Error> {
        self.merge_periods(HOURS, HOUR_MS, before_ms, exact_ms)
    }

    /// Returns the time of the last state that ends a merged hour, or 0.
    pub fn hourly_until_ms(&self) -> Result<u64, Error> {
        let last = self.items()?.into_iter().rfind(|item| item.level == HOURS);
        last.map_or(Ok(0), |item| Ok(item.header()?.at_ms))
    }

    /// Merges each period's changes into one file of `level`, for the periods before `before_ms`.
    fn merge_periods(
        &self,
        level: u8,
        period_ms: u64,
        before_ms: u64,
        exact_ms: &[u64],
    ) -> Result<(), Error> {
        let (mut group, mut period, mut bytes) = (Vec::<ChangeFile>::new(), 0, 0);
        let mut previous_ms = u64::MAX;
        for item in self.items()?.into_iter().filter(|item| item.level < level && item.first > 1) {
            let at_ms = item.header()?.at_ms;
            let size = fs::metadata(&item.path).doing("inspect", &item.path)?.len();
            let follows = group.last().is_none_or(|last| last.last + 1 == item.first);
            let since_previous = std::mem::replace(&mut previous_ms, at_ms)..at_ms;
            let is_across = exact_ms.iter().any(|it| since_previous.contains(it));
            if !follows
                || is_across
                || period != at_ms / period_ms
                || bytes + size > MAX_MERGE_BYTES
            {
                self.merge(level, &std::mem::take(&mut group))?;
                (period, bytes) = (at_ms / period_ms, 0);
            }
            if (period + 1) * period_ms > before_ms {
                return Ok(());
            }
            bytes += size;
            group.push(item);
        }
        self.merge(level, &group)
    }

    /// Merges consecutive changes into one file.
    fn merge(&self, level: u8, items: &[ChangeFile]) -> Result<(), Error> {
        let [first, _, ..] = items else { return Ok(()) };
        let (mut pages, mut data, mut last) = (BTreeMap::new(), Vec::new(), None);
        for item in items {
            let bad = |error: std::io::Error| Error::BadChange {
                path: item.path.clone(),
                what: error.to_string(),
            };
            let file = fs::open(&item.path).doing("open", &item.path)?;
            let mut change = Decoder::new(BufReader::new(file)).map_err(bad)?;
            while let Some(number) = change.page(&mut data).map_err(bad)? {
                pages.insert(number, data.clone());
            }
            // Drop truncated pages. If the database grows again, a later change contains them as
            // new pages.
            drop(pages.split_off(&(change.header().pages + 1)));
            last = Some(change.header());
        }
        let Some(last) = last else { return Ok(()) };
        let header = Header { first: first.first, ..last };
        self.write(level, &header, |out| {
            let mut encoder = Encoder::new(out, header)?;
            pages.iter().try_for_each(|(number, data)| encoder.page(*number, data))?;
            encoder.finish()
        })?;
        items.iter().try_for_each(|item| fs::remove_file(&item.path).doing("remove", &item.path))
    }

    /// Makes a snapshot if the last one is older than `before_ms` and there are newer changes.
    fn snapshot(&self, before_ms: u64) -> Result<(), Error> {
        let items = self.items()?;
        let whole = items.iter().filter(|item| item.first == 1).max_by_key(|item| item.last);
        let newest = items.iter().map(|item| item.last).max();
        let Some(whole) = whole.filter(|whole| Some(whole.last) < newest) else { return Ok(()) };
        if whole.header()?.at_ms > before_ms {
            return Ok(());
        }
        let path = self.path().join("snapshot.tmp");
        let made = self.write_snapshot(&path);
        let removed = fs::remove_file(&path);
        made.and(removed.doing("remove", &path))
    }

    fn write_snapshot(&self, path: &std::path::Path) -> Result<(), Error> {
        let image = self.build(To::Newest, path)?;
        let (txid, items) = (image.txid, self.items()?);
        // Look the change up by its number, because another may have been added meanwhile.
        let last = items
            .into_iter()
            .find(|item| item.last == txid)
            .expect("the image was built from this change");
        let (file, header) =
            (image.file.as_ref().expect("a built image has a file"), last.header()?);
        let header = Header { first: 1, checksum: image.sums.total(), ..header };
        self.write(SNAPSHOTS, &header, |out| {
            let mut encoder = Encoder::new(out, header)?;
            let mut data = vec![0; header.page_size as usize];
            for number in (1..=header.pages).filter(|number| *number != lock_page(header.page_size))
            {
                file_page(file, number, &mut data)?;
                encoder.page(number, &data)?;
            }
            encoder.finish()
        })?;
        Ok(())
    }

    /// Removes the files that are needed only for states before `before_ms`.
    fn remove(&self, before_ms: u64) -> Result<(), Error> {
        let items = self.items()?;
        let mut old = expired(&items, before_ms)?.into_iter();
        old.try_for_each(|item| fs::remove_file(&item.path).doing("remove", &item.path))
    }
}
