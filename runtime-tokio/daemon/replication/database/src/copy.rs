//! A database file that follows a folder's changes, so that a program can take over with it.
//!
//! A change is durable in the folder before its pages are written to the copy, so a power failure
//! in the middle does no harm. The folder records the last change that is durable in the copy. When
//! the copy is opened, later changes are applied again, which yields the same pages. No other
//! process can open the database in the meantime.
//!
//! If a program wrote last, the folder has no such record. The program's WAL is then checkpointed
//! into the database, as SQLite would do, and any difference from the folder becomes a new change.
//! Data that exists only on this machine is therefore not lost.

use std::io;
use std::path::{Path, PathBuf};

use quorate_platform::fs::{self, File};
use quorate_replication::Position;

use crate::checksum::{Sums, lock_page};
use crate::error::{Error, IoContext};
use crate::folder::{Folder, To, now_ms, sync_parent};
use crate::header::DatabaseHeader;
use crate::image::{Image, file_page};
use crate::locks::{self, LockOp, lock};
use crate::ltx::{self, Encoder};
use crate::open_file::{Opened, with_suffix};
use crate::plan;
pub(crate) use crate::recovery::checkpoint_wal;
use crate::recovery::remove_wal;

/// A database file to which a folder's changes are applied.
#[derive(Debug)]
pub struct Copy {
    path: PathBuf,
    folder: Folder,
    image: Image,
}

impl Drop for Copy {
    fn drop(&mut self) {
        self.image.file.iter().for_each(locks::free);
    }
}

impl Copy {
    /// Opens or creates the database at `path`, and brings it to the folder's newest state.
    pub fn open(path: &Path, folder: &Folder) -> Result<Copy, Error> {
        let Some(opened) = Opened::open(path, true).doing("open", path)? else {
            return Copy::create(path, folder);
        };
        let file = opened.file;
        if file.metadata().doing("read", path)?.len() == 0 {
            return Copy::create(path, folder);
        }
        if !lock(&file, LockOp::Own, &locks::ALL).doing("lock", path)? {
            return Err(Error::Locked { path: path.to_owned(), what: "a program has it open" });
        }
        let mut copy =
            Copy { path: path.to_owned(), folder: folder.clone(), image: Image::new(Some(file)) };
        let applied = folder.applied()?;
        match applied {
            Some(txid) => copy.read_back(txid)?,
            None => copy.take_over()?,
        }
        match copy.catch_up() {
            Ok(_) => Ok(copy),
            Err(Error::NotKept { .. }) => Copy::create(path, folder),
            Err(Error::Differs { .. }) => {
                // The file was modified or replaced externally.
                let quarantined = with_suffix(path, ".aside");
                fs::rename(path, &quarantined).doing("quarantine", path)?;
                Copy::create(path, folder)
            }
            Err(error) => Err(error),
        }
    }

    /// Creates the database from the folder's newest state.
    fn create(path: &Path, folder: &Folder) -> Result<Copy, Error> {
        let unfinished = with_suffix(path, ".unfinished");
        let image = folder.build(To::Newest, &unfinished)?;
        let file = image.file.as_ref().expect("a built image has a file");
        let install = || {
            lock(file, LockOp::Own, &locks::ALL)?;
            file.sync_all()?;
            remove_wal(path)?;
            fs::rename(&unfinished, path)?;
            sync_parent(path)
        };
        install().doing("write", path)?;
        folder.set_applied(Some(image.txid))?;
        Ok(Copy { path: path.to_owned(), folder: folder.clone(), image })
    }

    /// Reads a file to which changes were applied. Those after `txid` may be applied fully, partly
    /// or not at all.
    fn read_back(&mut self, txid: u64) -> Result<(), Error> {
        let newest = self.folder.items()?.into_iter().max_by_key(|item| item.last);
        let Some(newest) = newest else {
            let (folder, wanted) = (self.folder.path().to_owned(), To::Newest.to_string());
            return Err(Error::NotKept { folder, wanted, from: None });
        };
        // Take the page size from the folder, because a power failure may have torn the file's own
        // header.
        let page_size = newest.header()?.page_size;
        self.read(page_size).doing("read", &self.path)?;
        self.image.txid = txid;
        Ok(())
    }

    fn read(&mut self, page_size: u32) -> io::Result<()> {
        let length = self.file().metadata()?.len();
        self.image.read(page_size, (length / u64::from(page_size)) as u32)
    }

    /// Takes the file over from the program that last wrote to it.
    fn take_over(&mut self) -> Result<(), Error> {
        let header = DatabaseHeader::read(self.file(), &self.path)?;
        checkpoint_wal(self.file(), &self.path, header)
            .doing("checkpoint the WAL into", &self.path)?;
        self.read(header.page_size).doing("read", &self.path)?;
        let items = self.folder.items()?;
        let mut txid = None;
        for item in items.iter().rev() {
            let sum = item.header()?.checksum;
            if sum == self.image.sums.total() && txid.is_none_or(|txid| txid < item.last) {
                txid = Some(item.last);
            }
        }
        self.image.txid = match txid {
            Some(txid) => txid,
            None => self.add_difference(items.iter().map(|item| item.last).max())?,
        };
        self.folder.set_applied(Some(self.image.txid))
    }

    /// Adds a change that leads from the folder's newest state to the file's state.
    fn add_difference(&self, newest: Option<u64>) -> Result<u64, Error> {
        let Image { sums, page_size, .. } = &self.image;
        let old = match self.folder.sums() {
            Ok(image) => (image.page_size == *page_size).then_some(image.sums),
            Err(Error::BadChange { .. } | Error::Differs { .. } | Error::NotKept { .. }) => None,
            Err(error) => return Err(error),
        };
        let last = newest.unwrap_or(0) + 1;
        let first = if old.is_some() { last } else { 1 };
        let old = old.unwrap_or_else(Sums::default);
        let header = ltx::Header {
            page_size: *page_size,
            pages: sums.len(),
            first,
            last,
            at_ms: now_ms(),
            checksum: sums.total(),
        };
        let level = if header.is_whole() && last > 1 { plan::SNAPSHOTS } else { 0 };
        self.folder.write(level, &header, |out| {
            let mut encoder = Encoder::new(out, header)?;
            let mut data = vec![0; *page_size as usize];
            for number in (1..=sums.len()).filter(|number| *number != lock_page(*page_size)) {
                if first == 1 || old.get(number) != sums.get(number) {
                    file_page(self.file(), number, &mut data)?;
                    encoder.page(number, &data)?;
                }
            }
            encoder.finish()
        })?;
        Ok(last)
    }

    fn file(&self) -> &File {
        self.image.file.as_ref().expect("a copy has a file")
    }

    /// Returns the copy's position.
    #[must_use]
    pub fn position(&self) -> Position {
        self.image.position()
    }

    /// Applies all of the folder's changes that the copy does not have yet.
    pub fn catch_up(&mut self) -> Result<Position, Error> {
        let items = self.folder.items()?;
        let newest = items.iter().map(|item| item.last).max().unwrap_or(0);
        for item in plan::after(self.folder.path(), &items, self.image.txid, newest)? {
            self.image.apply(&item.path, &self.path)?;
        }
        let last = items.iter().find(|item| item.last == newest);
        let expected = last.map_or(Ok(0), |last| last.header().map(|header| header.checksum))?;
        if expected != 0 && expected != self.image.sums.total() {
            return Err(Error::Differs { path: self.path.clone(), txid: newest });
        }
        Ok(self.position())
    }

    /// Fsyncs the applied changes, so that fewer have to be applied again after a power failure.
    pub fn settle(&self) -> Result<(), Error> {
        self.file().sync_all().doing("write", &self.path)?;
        self.folder.set_applied(Some(self.image.txid))
    }

    /// Hands the database to a program, which may open it once this returns.
    pub fn release(self) -> Result<Position, Error> {
        self.settle()?;
        self.folder.set_applied(None)?;
        Ok(self.position())
    }
}
