//! Stores changes on disk, as files from which Litestream can also restore:
//!
//! ```text
//! FOLDER/ltx/0/0000000000000007-0000000000000007.ltx   a change: commits that were captured together
//! FOLDER/ltx/1/0000000000000002-0000000000000006.ltx   several changes, compacted into one
//! FOLDER/ltx/9/0000000000000001-0000000000000006.ltx   a snapshot: the whole database after change 6
//! FOLDER/applied                                       the last change that is durable in the copy
//! ```
//!
//! A file gets its final name only once it is complete and durable.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use quorate_replication::Position;

use quorate_platform::fs::{self, File};
pub use quorate_replication::change_files::To;

use crate::change::Change;
use crate::error::{Error, IoContext};
use crate::image::Image;
use crate::ltx::Header;
use crate::open_file::with_suffix;
use crate::plan::{self, ChangeFile, SNAPSHOTS};
use crate::writeback::PacedFile;

/// A folder of changes.
#[derive(Clone, Debug)]
pub struct Folder {
    path: PathBuf,
}

/// Returns the wall-clock time in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

impl Folder {
    /// Opens a folder, creating it if necessary.
    pub fn open(path: &Path) -> Result<Folder, Error> {
        for level in [0, plan::MINUTES, plan::HOURS, SNAPSHOTS] {
            let level = plan::level(path, level);
            fs::create_private_dir_all(&level).doing("create", &level)?;
            // Remove the temporary files of unfinished writes.
            for entry in fs::read_dir(&level).doing("read", &level)? {
                let path = entry.doing("read", &level)?.path();
                if path.extension().is_some_and(|extension| extension == "tmp") {
                    fs::remove_file(&path).doing("remove", &path)?;
                }
            }
        }
        Ok(Folder { path: path.to_owned() })
    }

    /// Opens a folder that another task or process writes to, without creating or removing
    /// anything.
    #[must_use]
    pub fn beside_its_writer(path: &Path) -> Folder {
        Folder { path: path.to_owned() }
    }

    /// Returns the folder's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn items(&self) -> Result<Vec<ChangeFile>, Error> {
        plan::list(&self.path)
    }

    /// Returns the position of the folder's newest state, or `None` if it is empty.
    pub fn newest(&self) -> Result<Option<Position>, Error> {
        let newest = self.items()?.into_iter().max_by_key(|item| (item.last, item.first));
        let position =
            |item: ChangeFile| Ok(Position { txid: item.last, checksum: item.header()?.checksum });
        newest.map(position).transpose()
    }

    /// Stores a change. It is durable when this returns.
    pub fn add(&self, change: &Change<'_>) -> Result<Position, Error> {
        self.add_at(change, now_ms())
    }

    /// Stores a change with the capture time `at_ms` instead of the current time.
    pub fn add_at(&self, change: &Change<'_>, at_ms: u64) -> Result<Position, Error> {
        let header = change.header(at_ms);
        // A change that contains the whole database is stored as a snapshot, unless it is the
        // first.
        let level = if header.is_whole() && header.last > 1 { SNAPSHOTS } else { 0 };
        self.write(level, &header, |out| change.write_file(at_ms, out))?;
        Ok(change.position())
    }

    /// Writes a change file, and gives it its final name once it is durable.
    pub(crate) fn write(
        &self,
        level: u8,
        header: &Header,
        fill: impl FnOnce(BufWriter<PacedFile>) -> io::Result<BufWriter<PacedFile>>,
    ) -> Result<PathBuf, Error> {
        let directory = plan::level(&self.path, level);
        let path = directory.join(plan::name(header.first, header.last));
        let temp_path = path.with_extension("ltx.tmp");
        let write = || {
            let file = fs::create(&temp_path)?;
            let file =
                fill(BufWriter::with_capacity(1 << 16, PacedFile::new(file)))?.into_inner()?;
            // Litestream takes the capture time from the file's modification time.
            file.file().set_modified(UNIX_EPOCH + Duration::from_millis(header.at_ms))?;
            file.finish()?;
            fs::rename(&temp_path, &path)?;
            fs::open(&directory)?.sync_all()
        };
        let written = write();
        if written.is_err() {
            // Remove the partial file, since the disk may be full.
            let _ = fs::remove_file(&temp_path);
        }
        written.doing("write", &path)?;
        Ok(path)
    }

    /// Restores the database's state at `to` into a new file at `path`, which must not exist.
    pub fn restore(&self, to: To, path: &Path) -> Result<Position, Error> {
        if path.symlink_metadata().is_ok() {
            return Err(Error::Exists(path.to_owned()));
        }
        // Another database's WAL would be mistaken for this one's.
        for sidecar in ["-wal", "-shm"].map(|end| with_suffix(path, end)) {
            if sidecar.symlink_metadata().is_ok() {
                return Err(Error::Exists(sidecar));
            }
        }
        let unfinished = with_suffix(path, ".unfinished");
        let restored = self.build(to, &unfinished).and_then(|image| {
            let move_it = || {
                image.file.as_ref().map_or(Ok(()), File::sync_all)?;
                fs::rename(&unfinished, path)?;
                sync_parent(path)
            };
            move_it().doing("write", path)?;
            Ok(image.position())
        });
        if restored.is_err() {
            let _ = fs::remove_file(&unfinished);
        }
        restored
    }

    /// Writes a state to a new file, without fsyncing it.
    pub(crate) fn build(&self, to: To, path: &Path) -> Result<Image, Error> {
        let plan = plan::plan(&self.path, &self.items()?, to)?;
        // Remove any existing file, so that a symbolic link is not followed and no mode is
        // inherited.
        let _ = fs::remove_file(path);
        let file = fs::create_new(path);
        let mut image = Image::new(Some(file.doing("write", path)?));
        for item in plan {
            image.apply(&item.path, path)?;
        }
        Ok(image)
    }

    /// Computes the page checksums of the newest state, without writing its pages.
    pub(crate) fn sums(&self) -> Result<Image, Error> {
        let mut image = Image::new(None);
        for item in plan::plan(&self.path, &self.items()?, To::Newest)? {
            image.apply(&item.path, &self.path)?;
        }
        Ok(image)
    }

    /// Returns the last change that is known to be durable in the folder's copy of the database.
    pub(crate) fn applied(&self) -> Result<Option<u64>, Error> {
        let path = self.path.join("applied");
        match fs::read_to_string(&path) {
            Ok(text) => Ok(text.trim().parse().ok()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).doing("read", &path),
        }
    }

    /// Durably records the last change that is durable in the copy. `None` removes the record.
    pub(crate) fn set_applied(&self, txid: Option<u64>) -> Result<(), Error> {
        let path = self.path.join("applied");
        let set = || {
            if let Some(txid) = txid {
                let temp_path = path.with_extension("tmp");
                let mut file = fs::create(&temp_path)?;
                writeln!(file, "{txid}")?;
                file.sync_all()?;
                fs::rename(&temp_path, &path)?;
            } else if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(error);
            }
            fs::open(&self.path)?.sync_all()
        };
        set().doing("write", &path)
    }
}

/// Makes the directory entry of `path` durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    let above = path.parent().filter(|above| !above.as_os_str().is_empty());
    fs::open(above.unwrap_or(Path::new(".")))?.sync_all()
}
