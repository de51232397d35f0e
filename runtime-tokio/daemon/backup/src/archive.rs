//! A single-file backup: the objects of one backup in sequence, with the manifest last.
//!
//! ```text
//! "quorate backup 1\n" | ( name length u8 | name | object length u32 | object )*
//! ```
//!
//! There is no padding, so a change to any byte of the framing or of an object in use is detected.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use quorate_repository::sequence;

use crate::error::Error;
use crate::folder::{create_directories, sync_directory};
use crate::layout::{BACKUPS, Object};
use crate::nonce;

const MAGIC: &[u8] = b"quorate backup 1\n";

#[derive(Debug)]
pub(crate) struct ArchiveReader {
    path: PathBuf,
    file: File,
    /// The offset and length of each object.
    index: BTreeMap<String, (u64, u32)>,
}

impl ArchiveReader {
    pub(crate) fn open(path: PathBuf) -> Result<ArchiveReader, Error> {
        let file = File::open(&path).map_err(|error| match error.kind() {
            ErrorKind::NotFound => Error::NotFound(format!("{} does not exist", path.display())),
            _ => Error::at(&path)(error),
        })?;
        ArchiveReader::new(file, path)
    }

    /// `path` is only for messages.
    pub(crate) fn new(file: File, path: PathBuf) -> Result<ArchiveReader, Error> {
        if !has_magic(&file).map_err(Error::at(&path))? {
            return Err(Error::Refused(format!(
                "{} is not a Quorate backup, or its start is damaged. If it was compressed, unpack it first",
                path.display()
            )));
        }
        let index = scan(&file).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => {
                Error::Damaged(format!("{} is truncated or corrupt", path.display()))
            }
            _ => Error::at(&path)(error),
        })?;
        Ok(ArchiveReader { path, file, index })
    }

    pub(crate) fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let Some(&(offset, length)) = self.index.get(name) else { return Ok(None) };
        let mut object = vec![0; length as usize];
        self.file.read_exact_at(&mut object, offset).map_err(Error::at(&self.path))?;
        Ok(Some(object.into()))
    }

    pub(crate) fn list(&self, directory: &str) -> Vec<Object> {
        let objects = self.index.iter().filter_map(|(name, &(_, length))| {
            let name = name.strip_prefix(directory)?.strip_prefix('/')?.to_owned();
            Some(Object { name, bytes: length.into(), modified_ms: 0 })
        });
        objects.collect()
    }
}

fn has_magic(file: &File) -> io::Result<bool> {
    let mut start = [0; MAGIC.len()];
    match file.read_exact_at(&mut start, 0) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| start == MAGIC),
    }
}

fn scan(file: &File) -> io::Result<BTreeMap<String, (u64, u32)>> {
    let (mut index, mut offset, end) =
        (BTreeMap::new(), MAGIC.len() as u64, file.metadata()?.len());
    loop {
        let mut name_length = [0];
        file.read_exact_at(&mut name_length, offset)?;
        let mut header = vec![0; usize::from(name_length[0]) + 4];
        file.read_exact_at(&mut header, offset + 1)?;
        let (name, length) =
            header.split_last_chunk::<4>().expect("the header ends with the length field");
        let (name, length) =
            (String::from_utf8_lossy(name).into_owned(), u32::from_le_bytes(*length));
        let start = offset + 1 + header.len() as u64;
        offset = start + u64::from(length);
        let is_manifest = name
            .split_once('/')
            .is_some_and(|(directory, id)| directory == BACKUPS && sequence(id).is_some());
        if name.is_empty() || offset > end || is_manifest != (offset == end) {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        index.insert(name, (start, length));
        if is_manifest {
            return Ok(index);
        }
    }
}

pub(crate) struct ArchiveWriter {
    /// The destination, for messages.
    label: PathBuf,
    /// The output, and whether the magic bytes have been written.
    output: Mutex<(Box<dyn Write + Send>, bool)>,
}

impl fmt::Debug for ArchiveWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ArchiveWriter").field(&self.label).finish()
    }
}

impl ArchiveWriter {
    pub(crate) fn new(label: PathBuf, output: Box<dyn Write + Send>) -> ArchiveWriter {
        ArchiveWriter { label, output: Mutex::new((output, false)) }
    }

    pub(crate) fn put(&self, name: &str, object: &[u8]) -> Result<(), Error> {
        let mut guard = self.output.lock().unwrap_or_else(PoisonError::into_inner);
        let (output, started) = &mut *guard;
        let magic = if std::mem::replace(started, true) { &[] } else { MAGIC };
        let name_length = u8::try_from(name.len()).expect("names are short");
        let length = u32::try_from(object.len()).expect("object sizes are limited");
        let header = [magic, &[name_length], name.as_bytes(), &length.to_le_bytes()].concat();
        let written = output.write_all(&header).and_then(|()| output.write_all(object));
        written.map_err(Error::at(&self.label))
    }
}

/// A backup file under a temporary name. Dropping it removes the file.
#[derive(Debug)]
pub(crate) struct PartialFile {
    pub(crate) file: File,
    partial: Option<PathBuf>,
    pub(crate) target: PathBuf,
}

impl PartialFile {
    pub(crate) fn create(target: PathBuf) -> Result<PartialFile, Error> {
        let unreadable = |error| {
            Error::Refused(format!(
                "{} exists and cannot be read ({error}): move it away, or choose another name",
                target.display()
            ))
        };
        if has_contents(&target).map_err(unreadable)?
            && !File::open(&target).and_then(|it| has_magic(&it)).map_err(unreadable)?
        {
            return Err(Error::Refused(format!(
                "{} exists and is not a Quorate backup: choose another name",
                target.display()
            )));
        }
        let partial = with_suffix(&target, ".partial");
        let create = || {
            create_directories(target.parent().unwrap_or(Path::new("/")))?;
            // A killed backup leaves its file behind, but not its lock.
            if let Ok(left) = File::open(&partial) {
                if matches!(left.try_lock_shared(), Err(TryLockError::WouldBlock)) {
                    return Ok(None);
                }
                fs::remove_file(&partial)?;
            }
            let file =
                OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial)?;
            // Some network file systems have no locks.
            let _ = file.try_lock();
            Ok(Some(file))
        };
        match create().map_err(Error::at(&target))? {
            Some(file) => Ok(PartialFile { file, partial: Some(partial), target }),
            None => Err(Error::Refused(format!(
                "another backup is being written to {}: wait for it to finish",
                target.display()
            ))),
        }
    }

    /// Renames the file into place, and returns its path. An incomplete backup does not replace an earlier one.
    pub(crate) fn publish(mut self, complete: bool) -> Result<PathBuf, Error> {
        let replaces = has_contents(&self.target).map_err(Error::at(&self.target))?;
        let target = match replaces && !complete {
            true => with_suffix(&self.target, ".incomplete"),
            false => self.target.clone(),
        };
        self.file.sync_all().map_err(Error::at(&target))?;
        // Without file locks, another backup can take the name over at any moment. Under a name of
        // our own, the file that is examined is also the one that is published.
        let partial = self.partial.clone().expect("the file is published only once");
        let own = with_suffix(&self.target, &format!(".{}", nonce()));
        let taken_over = || {
            let target = target.display();
            Error::Refused(format!(
                "another backup to {target} has begun meanwhile: run one at a time"
            ))
        };
        if !self.is_at(&partial) {
            return Err(taken_over());
        }
        fs::rename(&partial, &own).map_err(Error::at(&target))?;
        if !self.is_at(&own) {
            fs::remove_file(&own).map_err(Error::at(&own))?;
            return Err(taken_over());
        }
        self.partial = Some(own.clone());
        fs::rename(own, &target).map_err(Error::at(&target))?;
        self.partial = None;
        sync_directory(target.parent().unwrap_or(Path::new("/"))).map_err(Error::at(&target))?;
        Ok(target)
    }

    fn is_at(&self, path: &Path) -> bool {
        let identity = |it: fs::Metadata| (it.dev(), it.ino());
        let own = self.file.metadata().map(identity);
        own.is_ok_and(|own| path.metadata().is_ok_and(|it| identity(it) == own))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if let Some(partial) = self.partial.as_ref().filter(|it| self.is_at(it)) {
            // If this fails, the next backup to the same name removes the file.
            let _ = fs::remove_file(partial);
        }
    }
}

/// Returns whether a file exists and is not empty. One that cannot be examined is an error.
fn has_contents(path: &Path) -> io::Result<bool> {
    Ok(path.try_exists()? && path.metadata()?.len() > 0)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
