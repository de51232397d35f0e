//! A replica's files in its directory.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::libc::EIO;
use quorate_volume::capacity::Space;
use quorate_volume::{BLOCK_BYTES, Disk, Error, File};

use crate::kernel;

/// The files that are open for as long as the replica is.
const PERMANENT: [File; 6] =
    [File::Image, File::Checksums, File::Index, File::Checkpoint, File::Log(0), File::Log(1)];
/// A log has at least this much allocated beyond its end, in bytes. So a program can still delete files and
/// stop after another process has filled the disk.
const LOG_LEAD_BYTES: u64 = 1 << 20;

/// The [`Disk`] of a replica. Each thread has a clone.
#[derive(Clone, Debug)]
pub struct Files {
    directory: PathBuf,
    /// Invariant: it has every file in [`PERMANENT`].
    permanent: BTreeMap<File, Arc<fs::File>>,
    /// The undo file that was used last. Invariant: never the seed, which others replace.
    recent: Option<(File, Arc<fs::File>)>,
    /// Whether an undo file was created since the directory's last fsync. Invariant: `false` after a successful
    /// [`Disk::sync`], so a synced file also has a durable name.
    has_new_name: bool,
}

fn failed(file: File) -> impl Fn(io::Error) -> Error {
    move |error| match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Error::Full(file),
        _ => Error::Io(file, error.to_string()),
    }
}

fn open(path: &Path, creates: bool) -> io::Result<Arc<fs::File>> {
    let mut options = fs::File::options();
    options.read(true).write(true).create(creates).truncate(false).mode(0o600);
    options.open(path).map(Arc::new)
}

impl Files {
    /// Opens the files in `directory`, and creates those that are missing.
    pub fn open(directory: &Path) -> Result<Files, Error> {
        let mut files = Files {
            directory: directory.to_owned(),
            permanent: BTreeMap::new(),
            recent: None,
            has_new_name: false,
        };
        for file in PERMANENT {
            files.permanent.insert(file, open(&files.path(file), true).map_err(failed(file))?);
        }
        [File::Log(0), File::Log(1)].into_iter().for_each(|log| files.allocate_lead(log, 0));

        // The directory and the two above it may be new too.
        let sync = |directory: &Path| fs::File::open(directory)?.sync_all();
        directory.ancestors().take(4).try_for_each(sync).map_err(failed(File::Checkpoint))?;
        Ok(files)
    }

    fn allocate_lead(&self, log: File, end: u64) {
        // Without it, a full disk fails the next write instead of a later one.
        let _ = kernel::allocate(&self.permanent[&log], end..end + 2 * LOG_LEAD_BYTES);
    }

    /// Returns the path of a file.
    #[must_use]
    pub fn path(&self, file: File) -> PathBuf {
        self.directory.join(file.to_string())
    }

    /// Measures the disk and the image. `history` is left at zero.
    pub fn space(&self) -> Result<Space, Error> {
        let image = &self.permanent[&File::Image];
        let disk =
            rustix::fs::fstatvfs(image).map_err(|error| failed(File::Image)(error.into()))?;
        let mut space = Space::default();
        space.total = disk.f_blocks * disk.f_frsize;
        space.free = disk.f_bavail * disk.f_frsize;
        space.image = image.metadata().map_err(failed(File::Image))?.blocks() * 512;
        Ok(space)
    }

    /// Replaces a range of the image in the page cache with what the disk has.
    pub fn reload(mut self, range: Range<u64>) -> Result<(), Error> {
        kernel::evict(&self.permanent[&File::Image], range.clone());
        self.read(File::Image, range.start, &mut vec![0; (range.end - range.start) as usize])
    }

    /// Returns an open file, or `None` if it does not exist and `creates` is not set.
    fn get(&mut self, file: File, creates: bool) -> Result<Option<Arc<fs::File>>, Error> {
        let recent = self.recent.as_ref().filter(|(known, _)| *known == file).map(|(_, open)| open);
        if let Some(open) = self.permanent.get(&file).or(recent) {
            return Ok(Some(Arc::clone(open)));
        }

        let path = self.path(file);
        let opened = match open(&path, false) {
            Err(error) if error.kind() == ErrorKind::NotFound && creates => {
                self.has_new_name = true;
                open(&path, true)
            }
            // A missing seed would empty the volume.
            Err(error) if error.kind() == ErrorKind::NotFound && file != File::Seed => {
                return Ok(None);
            }
            opened => opened,
        };

        let opened = opened.map_err(failed(file))?;
        // Others replace the seed.
        if file != File::Seed {
            self.recent = Some((file, Arc::clone(&opened)));
        }
        Ok(Some(opened))
    }

    fn create(&mut self, file: File) -> Result<Arc<fs::File>, Error> {
        Ok(self.get(file, true)?.expect("a missing file is created"))
    }

    fn sync_directory(&mut self) -> io::Result<()> {
        fs::File::open(&self.directory)?.sync_all()?;
        self.has_new_name = false;
        Ok(())
    }
}

/// Fills `buffer`, with zeros past the end of the file.
pub(crate) fn read_padded(
    file: &fs::File,
    mut offset: u64,
    mut buffer: &mut [u8],
) -> io::Result<()> {
    while !buffer.is_empty() {
        match file.read_at(buffer, offset) {
            Ok(0) => break,
            Ok(count) => {
                buffer = &mut buffer[count..];
                offset += count as u64;
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    buffer.fill(0);
    Ok(())
}

impl Disk for Files {
    fn free(&mut self) -> Result<u64, Error> {
        Ok(self.space()?.free)
    }

    fn read(&mut self, file: File, offset: u64, buffer: &mut [u8]) -> Result<(), Error> {
        let Some(open) = self.get(file, false)? else {
            buffer.fill(0);
            return Ok(());
        };

        match read_padded(&open, offset, buffer) {
            // A bad sector is damage, which the checksums find. The blocks around it may be readable.
            Err(error) if error.raw_os_error() == Some(EIO) && file != File::Seed => {
                for (at, block) in
                    (offset..).step_by(BLOCK_BYTES).zip(buffer.chunks_mut(BLOCK_BYTES))
                {
                    if read_padded(&open, at, block).is_err() {
                        block.fill(0xff);
                    }
                }
                Ok(())
            }
            read => read.map_err(failed(file)),
        }
    }

    fn write(&mut self, file: File, offset: u64, data: &[u8]) -> Result<(), Error> {
        self.create(file)?.write_all_at(data, offset).map_err(failed(file))?;
        let end = offset + data.len() as u64;
        if matches!(file, File::Log(_)) && offset / LOG_LEAD_BYTES != end / LOG_LEAD_BYTES {
            self.allocate_lead(file, end);
        }
        Ok(())
    }

    fn punch(&mut self, range: Range<u64>) -> Result<(), Error> {
        kernel::punch(&self.permanent[&File::Image], range).map_err(failed(File::Image))
    }

    fn size(&mut self, file: File) -> Result<u64, Error> {
        let size = |open: Arc<fs::File>| Ok(open.metadata().map_err(failed(file))?.len());
        self.get(file, false)?.map_or(Ok(0), size)
    }

    fn resize(&mut self, file: File, bytes: u64) -> Result<(), Error> {
        self.create(file)?.set_len(bytes).map_err(failed(file))
    }

    fn next_data(&mut self, file: File, offset: u64) -> Result<Option<u64>, Error> {
        let Some(open) = self.get(file, false)? else { return Ok(None) };
        match rustix::fs::seek(&open, rustix::fs::SeekFrom::Data(offset)) {
            Err(rustix::io::Errno::NXIO) => Ok(None),
            found => found.map(Some).map_err(|error| failed(file)(error.into())),
        }
    }

    fn sync(&mut self, file: File) -> Result<(), Error> {
        self.get(file, false)?.map_or(Ok(()), |open| open.sync_data()).map_err(failed(file))?;
        if self.has_new_name { self.sync_directory().map_err(failed(file)) } else { Ok(()) }
    }

    fn remove(&mut self, file: File) -> Result<(), Error> {
        self.recent = None;
        match fs::remove_file(self.path(file)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => self.sync_directory(),
        }
        .map_err(failed(file))
    }

    fn undo_files(&mut self) -> Result<Vec<u64>, Error> {
        let mut points = Vec::new();
        for entry in fs::read_dir(&self.directory).map_err(failed(File::Checkpoint))? {
            let name = entry.map_err(failed(File::Checkpoint))?.file_name();
            let number = name.to_str().and_then(|name| name.strip_prefix("undo-"));
            points.extend(number.and_then(|number| number.parse::<u64>().ok()));
        }
        points.sort_unstable();
        Ok(points)
    }
}
