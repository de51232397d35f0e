//! A replica: a database file that applies each change as it arrives, and compares pages with other
//! replicas.
//!
//! The caller stores each change durably elsewhere before applying it. A power failure in the
//! middle therefore does no harm: the changes since the last [`settle`](Replica::settle) are
//! applied again, which yields the same pages. No other process can open the database until it is
//! [handed](crate::Capture::follow) to a program.

use std::io::{self, Read};
use std::mem;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use quorate_platform::fs::{self, File, Metadata, OpenOptions};

pub use crate::checksum::Pages;
use crate::checksum::{Captured, Sums, VERIFY_BYTES, is_blank, lock_page, page_sum};
use crate::error::{Error, IoContext};
use crate::folder::sync_parent;
use crate::header::DatabaseHeader;
use crate::image::{Image, file_page};
use crate::locks;
use crate::ltx::{self, Decoder};
use crate::open_file::open_exclusive;
use crate::page_diff::Gathered;
use crate::prepare::header_in_wal_mode;
use crate::recovery::{checkpoint_pages, remove_wal};
use crate::writeback;

/// A database file to which changes are applied.
#[derive(Debug)]
pub struct Replica {
    path: PathBuf,
    image: Image,
    /// The file's metadata after the last fsync.
    stamp: Option<FileStamp>,
    /// Whether [`verify`](Self::verify) has succeeded.
    is_verified: bool,
}

/// A file's inode number, size and modification time.
pub(crate) type FileStamp = (u64, u64, i64, i64);

pub(crate) fn file_stamp(of: &Metadata) -> FileStamp {
    (of.ino(), of.len(), of.mtime(), of.mtime_nsec())
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.image.file.iter().for_each(locks::free);
    }
}

impl Replica {
    /// Takes the database over from the program that last wrote to it, including the commits in its
    /// WAL. A database with a rollback journal is switched to WAL mode. Returns `None` if there is no
    /// database.
    pub fn take(path: &Path) -> Result<Option<Replica>, Error> {
        Replica::take_known(path, None)
    }

    /// Like [`take`](Self::take), but reads only the pages that were written since the WAL last
    /// restarted. The others are assumed to have their `captured` checksums, so damage to them is
    /// found by a later verification, and is never taken for a commit.
    pub fn take_captured(path: &Path, captured: &Captured) -> Result<Option<Replica>, Error> {
        Replica::take_known(path, Some(captured))
    }

    fn take_known(path: &Path, captured: Option<&Captured>) -> Result<Option<Replica>, Error> {
        match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Ok(file) if file.len() == 0 => return Ok(None),
            _ => {}
        }
        let Some(file) = open_exclusive(path)? else { return Ok(None) };
        let header = header_in_wal_mode(&file, path)?;
        let written =
            checkpoint_pages(&file, path, header).doing("checkpoint the WAL into", path)?;
        let metadata = file.metadata().doing("read", path)?;
        if DatabaseHeader::read(&file, path)?.is_truncated(metadata.len()) {
            return Err(Error::truncated(path));
        }
        let page_size = header.page_size;
        let fits = |it: &&Captured| {
            let length = u64::from(it.sums.len()) * u64::from(page_size);
            it.page_size == page_size && length == metadata.len()
        };
        let Some(captured) = captured.filter(fits) else {
            return Replica::read(path, file, page_size).map(Some);
        };
        let mut image = Image { page_size, sums: captured.sums.clone(), ..Image::new(Some(file)) };
        let recent = captured.recent.iter().copied().chain(written).chain([1]);
        image.reread(recent).doing("read", path)?;
        let stamp = Some(file_stamp(&metadata));
        Ok(Some(Replica { path: path.to_owned(), image, stamp, is_verified: false }))
    }

    /// Opens a replica to which changes were applied, possibly only partly. Creates an empty one if
    /// the file is missing or `page_size` is zero.
    pub fn open(path: &Path, page_size: u32) -> Result<Replica, Error> {
        if page_size > 0
            && let Some(file) = open_exclusive(path)?
        {
            return Replica::read(path, file, page_size);
        }
        let above = path.parent().unwrap_or(Path::new("/"));
        fs::create_dir_all(above).doing("create", above)?;
        drop(fs::create(path).doing("create", path)?);
        remove_wal(path).and_then(|()| sync_parent(path)).doing("create", path)?;
        Ok(Replica {
            path: path.to_owned(),
            image: Image::new(open_exclusive(path)?),
            stamp: None,
            is_verified: false,
        })
    }

    fn read(path: &Path, file: File, page_size: u32) -> Result<Replica, Error> {
        let before = file.metadata().doing("read", path)?;
        let length = before.len();
        let mut image = Image::new(Some(file));
        let pages = (length / u64::from(page_size)) as u32;
        image.read(page_size, pages).doing("read", path)?;
        Ok(Replica {
            path: path.to_owned(),
            image,
            stamp: Some(file_stamp(&before)),
            is_verified: false,
        })
    }

    /// Returns whether the file appears not to have been modified or replaced externally since the
    /// last [`settle`](Self::settle). A write that is concurrent with this replica's own is
    /// detected only when the file is handed to a program.
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        let now = fs::metadata(&self.path).ok();
        self.stamp.is_none() || now.as_ref().map(file_stamp) == self.stamp
    }

    /// Reads the whole file, and compares each page with its checksum. [`Capture::follow`](crate::Capture::follow)
    /// then need not read it again.
    pub fn verify(&mut self) -> Result<(), Error> {
        self.is_verified = false;
        let mut next = Some(0);
        while let Some(index) = next {
            (_, next) = self.verify_part(index)?;
        }
        self.is_verified = true;
        Ok(())
    }

    /// Keeps [`Capture::follow`](crate::Capture::follow) from reading the file, for a caller that
    /// verifies it afterwards.
    pub fn skip_verification(&mut self) {
        self.is_verified = true;
    }

    /// Compares about a megabyte of pages with their checksums, from `index` on. Returns the number
    /// of bytes read, and the index at which to continue. A pass starts at zero.
    pub fn verify_part(&self, index: u64) -> Result<(u64, Option<u64>), Error> {
        let Image { page_size, sums, .. } = &self.image;
        if index >= u64::from(sums.len()) {
            return Ok((0, None));
        }
        let (done, mut data) = (index as u32, vec![0; *page_size as usize]);
        let end = done.saturating_add(VERIFY_BYTES / page_size).min(sums.len());
        for number in (done + 1..=end).filter(|number| *number != lock_page(*page_size)) {
            file_page(self.file(), number, &mut data).doing("read", &self.path)?;
            if page_sum(number, &data) != sums.get(number) {
                return Err(Error::Changed(self.path.clone()));
            }
        }
        let bytes = u64::from(end - done) * u64::from(*page_size);
        Ok((bytes, (end < sums.len()).then_some(u64::from(end))))
    }

    /// Zeroes the free pages that SQLite has never written, if the file differs from the `captured`
    /// state in nothing else. They may hold contents from before the database last shrank.
    pub fn clear_unwritten_pages(&mut self, captured: &Pages) -> Result<(), Error> {
        let Image { page_size, sums, .. } = &self.image;
        let differs = |(number, sum): &(u32, &u64)| sums.get(*number) != **sum;
        let pages: Vec<(u32, &u64)> = (1..).zip(&captured.sums).filter(differs).collect();
        if (captured.size, captured.sums.len()) != (*page_size, sums.all().len())
            || !pages.iter().all(|(number, sum)| is_blank(*number, **sum, *page_size))
        {
            return Ok(());
        }
        let zeros = vec![0; *page_size as usize];
        for (number, _) in pages {
            self.image.put(number, &zeros).doing("write", &self.path)?;
        }
        self.settle()
    }

    /// Returns the checksum over all pages.
    #[must_use]
    pub fn checksum(&self) -> u64 {
        self.image.sums.total()
    }

    /// Returns the page size in bytes, or zero before the first change.
    #[must_use]
    pub fn page_size(&self) -> u32 {
        self.image.page_size
    }

    /// Returns the checksums of the pages.
    #[must_use]
    pub fn pages(&self) -> Pages {
        Pages { size: self.image.page_size, sums: self.image.sums.all().to_vec() }
    }

    /// Applies a change. The caller must verify the resulting checksum, because when changes are
    /// replayed only the last one's checksum is valid.
    pub fn apply(&mut self, change: impl Read) -> Result<ltx::Header, Error> {
        let bad = |error: io::Error| Error::BadChange {
            path: self.path.clone(),
            what: error.to_string(),
        };
        let mut change = Decoder::new(change).map_err(bad)?;
        let (header, path) = (change.header(), self.path.clone());
        if header.page_size != self.image.page_size {
            self.image.resize(0).doing("write", &path)?;
            self.image.page_size = header.page_size;
        }
        let mut data = Vec::new();
        loop {
            let next = change.page(&mut data).map_err(|error| Error::BadChange {
                path: path.clone(),
                what: error.to_string(),
            })?;
            let Some(number) = next else { break };
            self.image.put(number, &data).doing("write", &path)?;
        }
        self.image.resize(header.pages).doing("write", &path)?;
        Ok(header)
    }

    /// Fsyncs the applied changes.
    pub fn settle(&mut self) -> Result<(), Error> {
        self.file().sync_all().doing("write", &self.path)?;
        self.image.pacer = writeback::Pacer::default();
        self.stamp = Some(file_stamp(&self.file().metadata().doing("read", &self.path)?));
        Ok(())
    }

    /// Saves a quarantined copy of the current database under `name`, unless that file exists.
    pub fn set_aside(&self, name: &Path) -> Result<(), Error> {
        if name.exists() {
            return Ok(());
        }
        let unfinished = crate::open_file::with_suffix(name, ".unfinished");
        let keep = || {
            // The program can write to this directory, so a link with that name must not be followed.
            match fs::remove_file(&unfinished) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let from = fs::open(&self.path)?;
            let mode = from.metadata()?.mode() & 0o777;
            let to = fs::open_no_follow(
                OpenOptions::new().write(true).create_new(true).mode(mode),
                &unfinished,
            )?;
            writeback::copy(&from, to)?;
            fs::rename(&unfinished, name)?;
            sync_parent(name)
        };
        keep().doing("write", name)
    }

    /// Updates the pages gathered for another replica to this database's state, whose last change
    /// is `txid`.
    pub fn complete(&self, gathered: &mut Gathered, txid: u64) -> io::Result<()> {
        let Image { page_size, sums, .. } = &self.image;
        let page = |number, data: &mut Vec<u8>| {
            data.resize(*page_size as usize, 0);
            file_page(self.file(), number, data)?;
            if page_sum(number, data) == sums.get(number) {
                return Ok(());
            }
            let what = format!("page {number} does not match its recorded checksum");
            Err(io::Error::new(io::ErrorKind::InvalidData, what))
        };
        gathered.complete((*page_size, sums), txid, page)
    }

    fn file(&self) -> &File {
        self.image.file.as_ref().expect("a copy has a file")
    }

    /// Fsyncs and unlocks the file. Returns its path, its page checksums, and its stamp if it is
    /// verified and untouched.
    pub(crate) fn into_unlocked(mut self) -> Result<(PathBuf, Sums, Option<FileStamp>), Error> {
        let is_verified = self.is_verified && self.is_untouched();
        self.settle()?;
        let stamp = self.stamp.filter(|_| is_verified);
        Ok((mem::take(&mut self.path), mem::take(&mut self.image.sums), stamp))
    }
}

/// Verifies a change by reading all of it, so that no part of a damaged change is applied.
pub fn check(change: impl Read) -> io::Result<ltx::Header> {
    let mut change = Decoder::new(change)?;
    let mut data = Vec::new();
    while change.page(&mut data)?.is_some() {}
    Ok(change.header())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quarantined_copy_is_not_written_through_a_link() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        fs::write(path("other"), "kept").unwrap();
        std::os::unix::fs::symlink(path("other"), path("aside.unfinished")).unwrap();
        let replica = Replica::open(&path("main.db"), 4096).unwrap();
        replica.set_aside(&path("aside")).unwrap();
        assert_eq!(fs::read(path("other")).unwrap(), b"kept");
        assert!(path("aside").symlink_metadata().unwrap().is_file());
    }
}
