//! Tells damage from commits in a database that a replica has lent to a program.
//!
//! SQLite changes the database file only by checkpointing its WAL. So a page that differs from its
//! checksum is damaged, unless frames that were not captured may have been checkpointed.

use std::io;

use quorate_replication::tail::WalIndexState;

use super::{Capture, RESTART_THRESHOLD_FRAMES};
use crate::checksum::{VERIFY_BYTES, is_blank, lock_page};
use crate::error::{Error, IoContext};
use crate::index;
use crate::log::{self, Batch, Evidence, Source, WalPosition};
use crate::survey::Survey;

/// The index at which [`Capture::verify_part`] continues with the WAL, after all pages.
const WAL_INDEX: u64 = 1 << 32;
/// Maximum number of pages in the WAL for which each commit verifies their entries in the WAL index. SQLite
/// restarts the WAL at 1,000 frames by default.
const MAX_INDEX_CHECKS: usize = 2_048;

impl Capture {
    /// Compares about a megabyte of the database and its WAL with the last poll, from `index` on.
    /// Returns the number of bytes read, and the index at which to continue. A pass starts at zero.
    pub fn verify_part(&mut self, index: u64) -> Result<(u64, Option<u64>), Error> {
        let path = self.files.path().to_owned();
        let verified = match index < WAL_INDEX {
            true => self.verify_pages(index as u32),
            false => self.verify_wal(index),
        };
        verified.doing("read", &path)?.ok_or(Error::Changed(path))
    }

    /// Returns `None` if there is damage.
    fn verify_pages(&self, done: u32) -> io::Result<Option<(u64, Option<u64>)>> {
        let page_size = self.files.page_size;
        let end = done.saturating_add(VERIFY_BYTES / page_size).min(self.sums.len());
        let pages = (done..end).map(|index| index + 1).filter(|it| !self.is_unpublished(*it));
        if self.has_damaged_page(pages, self.files.read_index()?, self.tail.end())? {
            return Ok(None);
        }
        let next = match end < self.sums.len() {
            true => Some(u64::from(end)),
            false => self.published().map(|_| WAL_INDEX),
        };
        Ok(Some((u64::from(end.saturating_sub(done)) * u64::from(page_size), next)))
    }

    /// Follows the WAL's checksums, as recovery after a crash would. Returns `None` if they end
    /// early.
    fn verify_wal(&mut self, index: u64) -> io::Result<Option<(u64, Option<u64>)>> {
        let (Some(end), Some(wal)) = (self.published(), &self.files.log) else {
            return Ok(Some((0, None)));
        };
        if index == WAL_INDEX && self.has_damaged_index(self.logged.keys())? {
            return Ok(None);
        }
        let from = match self.verified.take().filter(|_| index > WAL_INDEX) {
            Some(from) if from.log != end.log => return Ok(Some((0, None))),
            Some(from) => Some(from),
            None => log::start(&wal.file)?.filter(|start| start.log == end.log),
        };
        if let Some(from) = from {
            let to = end.frame.min(from.frame + VERIFY_BYTES / self.files.page_size);
            let mut at = from;
            log::walk(&wal.file, from, Some(to), Evidence::up_to(to), |frame| at = frame.end)?;
            let bytes = u64::from(at.frame - from.frame) * u64::from(self.files.page_size);
            if at.has_pages_of(&end) {
                return Ok(Some((bytes, None)));
            }
            if at.frame == to && to < end.frame {
                self.verified = Some(at);
                return Ok(Some((bytes, Some(WAL_INDEX + u64::from(to)))));
            }
        }
        let has_restarted = self.files.may_have_checkpointed(end.log, u32::MAX)?;
        Ok(has_restarted.then_some((0, None)))
    }

    /// Returns the position after the last published commit that was read, if the WAL had one.
    fn published(&self) -> Option<WalPosition> {
        self.ahead.or(self.wal_position).filter(|position| position.frame > 0)
    }

    /// Returns the last frame that a checkpoint may copy. A later one, as from a manual `VACUUM`, would
    /// overwrite a page before [`builds_on_damage`](Self::builds_on_damage) has compared it.
    pub(super) fn checkpoint_limit(&self, state: WalIndexState) -> Option<u32> {
        // A program without the commit gate is always ahead of the capture, so its WAL would never restart.
        if self.was_ungated && state.frames >= RESTART_THRESHOLD_FRAMES {
            return None;
        }
        let read = self.wal_position.filter(|it| it.log == state.log || self.ahead.is_some());
        Some(read.map_or(0, |it| it.frame))
    }

    /// Returns whether a page was last changed by a commit that may still fail.
    fn is_unpublished(&self, number: u32) -> bool {
        self.ahead.is_some_and(|base| self.logged.get(&number).is_some_and(|it| *it > base.frame))
    }

    /// Reads a page as of the last poll. Frames up to `copied` are ignored, as SQLite ignores them.
    pub(super) fn read_page(&self, number: u32, copied: u32, data: &mut Vec<u8>) -> io::Result<()> {
        let frame = self.logged.get(&number).filter(|frame| **frame > copied);
        match frame.map(|frame| self.files.page(&self.sums, number, &Source::Frame(*frame), data)) {
            Some(Ok(())) => Ok(()),
            // If the WAL has restarted meanwhile, the page is in the file.
            Some(Err(_)) | None => self.files.page(&self.sums, number, &Source::File, data),
        }
    }

    /// `read` is the WAL that the index describes, with the number of its frames that were captured.
    fn has_damaged_page(
        &self,
        pages: impl Iterator<Item = u32>,
        state: Option<WalIndexState>,
        read: (u64, u32),
    ) -> io::Result<bool> {
        let is_ours =
            |state: &WalIndexState| self.wal_position.is_some_and(|it| it.log == state.log);
        // A partial checkpoint skips each page that has a later frame, which may not have been captured.
        let may_skip = |it: &WalIndexState| it.frames > read.1 && it.copied < it.frames;
        let state = if state.as_ref().is_some_and(may_skip) { self.before } else { state };
        let copied = state.filter(is_ours).map_or(0, |state| state.copied);
        let mut data = Vec::new();
        for number in pages.filter(|number| *number != lock_page(self.files.page_size)) {
            match self.read_page(number, copied, &mut data) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    return Ok(!self.files.may_have_checkpointed(read.0, read.1)?);
                }
                other => other?,
            }
        }
        Ok(false)
    }

    /// Returns whether the commits in `batch`, which follow the frame `after`, replace a damaged
    /// page. The program has read that page, so its new version would spread the damage.
    pub(super) fn builds_on_damage(
        &self,
        batch: &Batch,
        state: WalIndexState,
        after: u32,
    ) -> io::Result<bool> {
        let Some(size) = batch.size.filter(|_| self.files.is_lent) else { return Ok(false) };
        let existing = batch.pages.range(..=self.sums.len().min(size));
        let changed = existing.filter(|(number, (sum, _))| *sum != self.sums.get(**number));
        let pages = changed.map(|(number, _)| *number).chain(size + 1..=self.sums.len());
        // The program may have read any page, but a long WAL would make that check slow.
        let is_misled = match self.logged.len() <= MAX_INDEX_CHECKS {
            true => self.has_damaged_index(self.logged.keys())?,
            false => self.has_damaged_index(batch.pages.keys())?,
        };
        Ok(is_misled || self.has_damaged_page(pages, Some(state), (state.log, after))?)
    }

    /// Returns whether the WAL index has lost the latest version of one of `pages`. It has no checksums
    /// beyond its header, so the program would commit on top of an older version.
    fn has_damaged_index<'a>(&self, pages: impl Iterator<Item = &'a u32>) -> io::Result<bool> {
        let is_ours =
            |state: &WalIndexState| self.wal_position.is_some_and(|it| it.log == state.log);
        let (Some(file), Some(state)) =
            (&self.files.index, self.files.read_index()?.filter(is_ours))
        else {
            return Ok(false);
        };
        let frames = pages.filter_map(|page| Some((*page, *self.logged.get(page)?)));
        let frames = frames.filter(|(page, frame)| {
            (state.copied + 1..=state.frames).contains(frame) && !self.is_unpublished(*page)
        });
        // A restart of the WAL or a recovery rewrites the index, and changes its header first.
        Ok(!index::finds_all(&file.file, frames)? && self.files.read_index()? == Some(state))
    }

    /// Returns whether commits account for everything in which a full scan differs from the last
    /// poll.
    pub(super) fn explains(&self, survey: &Survey, missed_checkpoint: bool) -> io::Result<bool> {
        let mut tail = self.tail;
        let missed_commits = survey.state.is_some_and(|state| !tail.read(&state, survey.commits));
        let was_opened = self.files.index.is_some();
        if missed_commits || was_opened && (missed_checkpoint || survey.missed_checkpoint) {
            return Ok(true);
        }
        if let (Some(base), Some(wal)) = (self.published(), &self.files.log)
            && base.log == survey.tail.end().0
        {
            let evidence = Evidence::up_to(base.frame);
            let Some(start) = log::start(&wal.file)? else { return Ok(false) };
            if survey.tail.end().1 < base.frame
                || log::reread(&wal.file, start, base, evidence)?.is_none()
            {
                return Ok(false);
            }
        }
        let is_explained = |number: u32| {
            let sum = self.sums.get(number);
            sum == survey.sums.get(number)
                || survey.pages.contains_key(&number)
                || self.is_unpublished(number)
                || is_blank(number, sum, self.files.page_size)
        };
        let may_resize = !survey.pages.is_empty() || self.ahead.is_some();
        Ok((may_resize || self.sums.len() == survey.sums.len())
            && (1..=self.sums.len().min(survey.sums.len())).all(is_explained))
    }
}
