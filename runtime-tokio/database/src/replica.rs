//! A copy that takes each change as it comes, and compares pages with another one.
//!
//! Whoever keeps it has the changes elsewhere, durably, before they come here. So a power cut in the middle of them does
//! no harm: those since the last [`settle`](Replica::settle) are applied again, which gives the same pages. Nobody
//! else can open the database until it is [lent](crate::Capture::follow) to a program.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Read};
use std::mem;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::error::{Doing, Error};
use crate::folder::sync_name;
use crate::gathered::Gathered;
use crate::header::Header;
use crate::image::{Image, file_page};
use crate::locks::{self, Ask, lock};
use crate::ltx::{self, Decoder};
use crate::opened::Opened;
use crate::recovery::{put_log_into, remove_log};
pub use crate::sums::Pages;
use crate::sums::{Sums, page_sum};

/// A database that changes are applied to.
#[derive(Debug)]
pub struct Replica {
    path: PathBuf,
    image: Image,
    /// What the disk said of the file after the last write.
    trace: Option<Trace>,
}

/// Which file it is, its size, and when it was written to.
type Trace = (u64, u64, i64, i64);

fn trace(of: &Metadata) -> Trace {
    (of.ino(), of.len(), of.mtime(), of.mtime_nsec())
}

/// Opens a database so that nobody else can.
pub(crate) fn own(path: &Path) -> Result<Option<File>, Error> {
    let Some(Opened { file, .. }) = Opened::open(path, true).doing("open", path)? else {
        return Ok(None);
    };
    if !lock(&file, Ask::Own, &locks::ALL).doing("lock", path)? {
        let what = match locks::is_a_copy(&file, &locks::ALL).doing("lock", path)? {
            true => {
                "another node on this machine keeps its copy there: each needs a file of its own, as with a `path` that does \
                 not begin with `/`"
            }
            false => "a program has it open",
        };
        return Err(Error::Locked { path: path.to_owned(), what });
    }
    Ok(Some(file))
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.image.file.iter().for_each(locks::free);
    }
}

impl Replica {
    /// Takes the database from whatever program wrote to it last, with all that it has left in its log; `None` if there is
    /// none.
    pub fn take(path: &Path) -> Result<Option<Replica>, Error> {
        match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Ok(file) if file.len() == 0 => return Ok(None),
            _ => {}
        }
        let Some(file) = own(path)? else { return Ok(None) };
        let header = Header::read(&file, path)?;
        put_log_into(&file, path, header).doing("put the log into", path)?;
        if Header::read(&file, path)?.is_cut_off(file.metadata().doing("read", path)?.len()) {
            let what = "it is shorter than it says".to_owned();
            return Err(Error::Damaged { path: path.to_owned(), what });
        }
        Replica::read(path, file, header.page_size).map(Some)
    }

    /// Opens one that changes were applied to, some of them perhaps in part; or begins an empty one.
    pub fn open(path: &Path, page_size: u32) -> Result<Replica, Error> {
        if page_size > 0
            && let Some(file) = own(path)?
        {
            return Replica::read(path, file, page_size);
        }
        let above = path.parent().unwrap_or(Path::new("/"));
        fs::create_dir_all(above).doing("make", above)?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(0o600);
        drop(options.open(path).doing("make", path)?);
        remove_log(path).and_then(|()| sync_name(path)).doing("make", path)?;
        Ok(Replica { path: path.to_owned(), image: Image::new(own(path)?), trace: None })
    }

    fn read(path: &Path, file: File, page_size: u32) -> Result<Replica, Error> {
        let before = file.metadata().doing("read", path)?;
        let length = before.len();
        let mut image = Image::new(Some(file));
        let pages = (length / u64::from(page_size)) as u32;
        image.read(page_size, pages).doing("read", path)?;
        Ok(Replica { path: path.to_owned(), image, trace: Some(trace(&before)) })
    }

    /// Whether nobody else seems to have written to the file since it was [settled](Self::settle), or put another one in its
    /// place. Whoever does so at the same time as this copy goes unnoticed until a program is to have it.
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        let now = fs::metadata(&self.path).ok();
        self.trace.is_none() || now.as_ref().map(trace) == self.trace
    }

    /// The checksum over all pages.
    #[must_use]
    pub fn checksum(&self) -> u64 {
        self.image.sums.total()
    }

    /// Bytes of a page; zero before the first change.
    #[must_use]
    pub fn page_size(&self) -> u32 {
        self.image.page_size
    }

    /// What its pages are.
    #[must_use]
    pub fn pages(&self) -> Pages {
        Pages { size: self.image.page_size, sums: self.image.sums.all().to_vec() }
    }

    /// Applies a change. What it led to is compared by whoever knows: where changes are applied again, only the last
    /// one's checksum holds.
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

    /// Has the disk keep what was applied.
    pub fn settle(&mut self) -> Result<(), Error> {
        self.file().sync_all().doing("write", &self.path)?;
        self.trace = Some(trace(&self.file().metadata().doing("read", &self.path)?));
        Ok(())
    }

    /// Keeps the database as it is now under another name beside it.
    pub fn set_aside(&self, name: &Path) -> Result<(), Error> {
        if name.exists() {
            return Ok(());
        }
        let unfinished = crate::opened::beside(name, ".unfinished");
        let keep = || {
            fs::copy(&self.path, &unfinished)?;
            File::open(&unfinished)?.sync_all()?;
            fs::rename(&unfinished, name)?;
            sync_name(name)
        };
        keep().doing("write", name)
    }

    /// Completes what was gathered for another copy: it leads to this database, whose last change is `txid`.
    pub fn complete(&self, gathered: &mut Gathered, txid: u64) -> io::Result<()> {
        let Image { page_size, sums, .. } = &self.image;
        let page = |number, data: &mut Vec<u8>| {
            data.resize(*page_size as usize, 0);
            file_page(self.file(), number, data)?;
            if page_sum(number, data) == sums.get(number) {
                return Ok(());
            }
            let what = format!("page {number} is not what was written");
            Err(io::Error::new(io::ErrorKind::InvalidData, what))
        };
        gathered.complete((*page_size, sums), txid, page)
    }

    fn file(&self) -> &File {
        self.image.file.as_ref().expect("a copy has a file")
    }

    /// Lets others open it. What it was is known.
    pub(crate) fn lend(mut self) -> Result<(PathBuf, Sums), Error> {
        self.settle()?;
        Ok((mem::take(&mut self.path), mem::take(&mut self.image.sums)))
    }
}

/// Reads a whole change, so that nothing of a damaged one is applied.
pub fn check(change: impl Read) -> io::Result<ltx::Header> {
    let mut change = Decoder::new(change)?;
    let mut data = Vec::new();
    while change.page(&mut data)?.is_some() {}
    Ok(change.header())
}
