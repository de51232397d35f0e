//! The disk interface of the journal: a set of files, each identified by a number.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::disk::reserve::{self, Purpose, Reserve};
use crate::disk::{damage, files};

/// File name suffix of the segments in a directory.
const SUFFIX: &str = ".journal";

/// Storage for a journal's files. A crash may lose or tear a write until the file is fsynced, and
/// may undo a file's creation or removal until `sync_names` is called.
pub trait Disk: Debug + Send + 'static {
    /// Lists the files in ascending order.
    fn list(&self) -> io::Result<Vec<u64>>;
    /// Creates an empty file.
    fn create(&mut self, file: u64) -> io::Result<()>;
    /// Reads a whole file.
    fn read(&self, file: u64) -> io::Result<Vec<u8>>;
    /// Writes all of `bytes` at `offset`, which is at most the file's length.
    fn write(&mut self, file: u64, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Prepares for a write that extends a file to `length`. Returns false if the disk is full, but a
    /// new file could be written. What it adds to a file reads as zeros.
    fn make_room(&mut self, _file: u64, _length: u64) -> io::Result<bool> {
        Ok(true)
    }
    /// Makes all writes to a file durable.
    fn sync(&mut self, file: u64) -> io::Result<()>;
    /// Makes the creation and removal of files durable.
    fn sync_names(&mut self) -> io::Result<()>;
    /// Removes a file.
    fn remove(&mut self, file: u64) -> io::Result<()>;
    /// Returns a file's name for use in messages.
    fn name(&self, file: u64) -> String;
    /// Drops cached data for a file so that the next read comes from the disk. The cache may
    /// contain data that the kernel failed to write.
    fn recall(&mut self, _file: u64) -> io::Result<()> {
        Ok(())
    }
}

/// A `Disk` backed by a directory. Only the owner can read its files.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    /// The most recently written file, which stays open.
    open: Option<(u64, File)>,
}

impl Directory {
    /// Uses the directory at `path`, which is created together with the first file.
    #[must_use]
    pub fn new(path: &Path) -> Directory {
        Directory { path: path.to_owned(), open: None }
    }

    pub(super) fn path_of(&self, file: u64) -> PathBuf {
        self.path.join(format!("{file:020}{SUFFIX}"))
    }

    fn file(&mut self, file: u64) -> io::Result<&File> {
        if self.open.as_ref().is_none_or(|(open, _)| *open != file) {
            let opened = OpenOptions::new().write(true).open(self.path_of(file))?;
            self.open = Some((file, opened));
        }
        self.open.as_ref().map(|(_, file)| file).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Disk for Directory {
    fn list(&self) -> io::Result<Vec<u64>> {
        let mut files = Vec::new();
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(files),
            entries => entries?,
        };
        for entry in entries {
            let name = entry?.file_name();
            let number = name.to_str().and_then(|name| name.strip_suffix(SUFFIX));
            files.extend(number.and_then(|number| number.parse::<u64>().ok()));
        }
        files.sort_unstable();
        Ok(files)
    }

    fn create(&mut self, file: u64) -> io::Result<()> {
        if !self.path.try_exists()? {
            fs::create_dir_all(&self.path)?;
            files::sync_parent_dir(&self.path)?;
        }
        let path = self.path_of(file);
        let made = reserve::retry(&path, Purpose::Journal, || files::create(&path))?;
        self.open = Some((file, made));
        Ok(())
    }

    fn read(&self, file: u64) -> io::Result<Vec<u8>> {
        fs::read(self.path_of(file))
    }

    fn write(&mut self, file: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (path, open) = (self.path_of(file), self.file(file)?);
        reserve::retry(&path, Purpose::Journal, || open.write_all_at(bytes, offset))
    }

    fn make_room(&mut self, file: u64, wanted: u64) -> io::Result<bool> {
        let path = self.path_of(file);
        let Some(reserve) = Reserve::of(&path) else { return Ok(true) };
        let open = self.file(file)?;
        let length = open.metadata()?.len();
        if length >= wanted {
            return Ok(true);
        }

        match extend(open, length..wanted) {
            Err(error) if files::is_disk_full(&error) => open.set_len(length)?,
            extended => return extended.map(|()| true),
        }
        if length > 0 {
            return Ok(!reserve.has(Purpose::Journal));
        }

        let clear = |file: &File| write_zeros(file, 0..Purpose::Journal.file_bytes());
        if let Some(taken) = reserve.take(Purpose::Journal, &path, clear)? {
            self.open = Some((file, taken));
        }
        Ok(true)
    }

    fn sync(&mut self, file: u64) -> io::Result<()> {
        self.file(file)?.sync_data()
    }

    fn sync_names(&mut self) -> io::Result<()> {
        files::sync_dir(&self.path)
    }

    fn remove(&mut self, file: u64) -> io::Result<()> {
        self.open.take_if(|(open, _)| *open == file);
        let path = self.path_of(file);
        damage::clear_obstacle(&path)?;
        files::remove(&path)
    }

    fn name(&self, file: u64) -> String {
        self.path_of(file).display().to_string()
    }

    fn recall(&mut self, file: u64) -> io::Result<()> {
        // An error here shows up again when the last group is rewritten.
        let _ = self.sync(file);
        files::drop_cached(&self.path_of(file))
    }
}

/// Gets the space for `range`, which begins at the end of `file`.
fn extend(file: &File, range: Range<u64>) -> io::Result<()> {
    if files::allocate(file, range.clone())? { Ok(()) } else { write_zeros(file, range) }
}

fn write_zeros(file: &File, range: Range<u64>) -> io::Result<()> {
    file.write_all_at(&vec![0; (range.end - range.start) as usize], range.start)
}

/// An in-memory disk for simulated hosts, which never loses data. Clones share the same disk.
#[derive(Clone, Debug, Default)]
pub struct Memory(Arc<Mutex<BTreeMap<u64, Vec<u8>>>>);

impl Memory {
    fn files(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<u8>>> {
        self.0.lock().expect("the mutex is poisoned")
    }
}

impl Disk for Memory {
    fn list(&self) -> io::Result<Vec<u64>> {
        Ok(self.files().keys().copied().collect())
    }
    fn create(&mut self, file: u64) -> io::Result<()> {
        self.files().insert(file, Vec::new());
        Ok(())
    }
    fn read(&self, file: u64) -> io::Result<Vec<u8>> {
        self.files().get(&file).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
    fn write(&mut self, file: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut files = self.files();
        let file = files.get_mut(&file).ok_or(io::ErrorKind::NotFound)?;
        let (start, end) = (offset as usize, offset as usize + bytes.len());
        file.resize(file.len().max(end), 0);
        file[start..end].copy_from_slice(bytes);
        Ok(())
    }
    fn sync(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
    fn sync_names(&mut self) -> io::Result<()> {
        Ok(())
    }
    fn remove(&mut self, file: u64) -> io::Result<()> {
        self.files().remove(&file);
        Ok(())
    }
    fn name(&self, file: u64) -> String {
        format!("segment {file} in memory")
    }
}
