//! File system helpers for a node's files: owner-only permissions, and directory entries that
//! survive power loss.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::sys::statvfs::statvfs;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The first byte of a value [with a checksum](with_checksum).
const CHECKED_FORMAT: u8 = 1;

/// Creates a file that only its owner can read or write. Fails if the file exists.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

/// Atomically and durably replaces a file with one that only its owner can read. `bytes` receives
/// the new file, so the contents may depend on its identity.
pub(crate) fn replace(
    path: &Path,
    bytes: impl FnOnce(&File) -> io::Result<Vec<u8>>,
) -> io::Result<()> {
    let temp_path = path.with_extension("new");
    // Do not reuse a temporary file left by a crash: the file must be newly created.
    remove(&temp_path)?;
    let mut file = create(&temp_path)?;
    file.write_all(&bytes(&file)?)?;
    file.sync_all()?;
    fs::rename(&temp_path, path)?;
    sync_parent_dir(path)
}

/// Returns the permission bits of `file` if users other than its owner have any access.
pub(crate) fn exposed(file: &File) -> io::Result<Option<u32>> {
    let mode = file.metadata()?.mode() & 0o777;
    Ok((mode & 0o077 != 0).then_some(mode))
}

/// Returns whether the two metadata values describe the same file (device and inode).
pub(crate) fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

/// Removes a file. Succeeds if it does not exist.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns the bytes available to unprivileged users on the file system of `path`.
pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    let disk = statvfs(path)?;
    #[allow(clippy::useless_conversion, reason = "the integer types differ between platforms")]
    let free_bytes = u64::from(disk.blocks_available()) * u64::from(disk.fragment_size());
    Ok(free_bytes)
}

/// Returns whether a write has failed for lack of space.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Allocates the blocks for a part of `file`, without changing its length or its contents. Returns whether
/// the file system can do that.
#[cfg(target_os = "linux")]
pub(crate) fn allocate(file: &File, range: Range<u64>) -> io::Result<bool> {
    use nix::fcntl::{FallocateFlags, fallocate};
    let (Ok(start), Ok(length)) = (range.start.try_into(), (range.end - range.start).try_into())
    else {
        return Ok(false);
    };
    match fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, start, length).map_err(Into::into) {
        Err(error) if is_disk_full(&error) => Err(error),
        // File systems and sandboxes refuse it in many ways, and a failing disk fails the write too.
        allocated => Ok(allocated.is_ok()),
    }
}

#[cfg(not(target_os = "linux"))]
#[allow(clippy::unnecessary_wraps, reason = "the Linux variant can fail")]
pub(crate) fn allocate(_: &File, _: Range<u64>) -> io::Result<bool> {
    Ok(false)
}

/// Returns an identifier of the file system of `path` that is stable when it is mounted as another
/// device: the low 32 bits of the ID assigned when it was created. Returns zero if it has no such
/// ID.
pub(crate) fn disk_id(path: &Path) -> io::Result<u32> {
    let (id, device) = (statvfs(path)?.filesystem_id(), fs::metadata(path)?.dev());
    // XFS and some other file systems report the device number as their ID.
    let id = id as u32;
    Ok(if id == device as u32 { 0 } else { id })
}

/// Evicts the file at `path` from the page cache, which may contain data that the kernel failed to
/// write, so that later reads come from the disk. Dirty pages are not evicted, so fsync the file
/// first.
#[cfg(target_os = "linux")]
pub(crate) fn drop_cached(path: &Path) -> io::Result<()> {
    use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
    // Offset 0 and length 0 cover the whole file.
    Ok(posix_fadvise(File::open(path)?, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
}

#[cfg(not(target_os = "linux"))]
#[allow(clippy::unnecessary_wraps, reason = "the Linux variant can fail")]
pub(crate) fn drop_cached(_: &Path) -> io::Result<()> {
    Ok(())
}

/// Evicts a part of `file` from the page cache, so that the next read of it comes from the disk.
/// This is only advice: if the kernel ignores it, the cached bytes are read.
#[cfg(target_os = "linux")]
pub(crate) fn evict(file: &File, range: Range<u64>) {
    use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
    if let (Ok(start), Ok(length)) = (range.start.try_into(), (range.end - range.start).try_into())
    {
        let _ = posix_fadvise(file, start, length, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn evict(_: &File, _: Range<u64>) {}

/// Encodes the contents of a small file: a format version, `value` in postcard, and a CRC-32.
pub(crate) fn with_checksum(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![CHECKED_FORMAT];
    postcard::to_extend(value, &mut bytes).expect("serializing to a Vec cannot fail");
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// Decodes the output of [`with_checksum`]. Returns `None` if it is damaged.
pub(crate) fn checked<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (body, checksum) = bytes.split_last_chunk::<4>()?;
    let is_intact = crc32fast::hash(body).to_le_bytes() == *checksum;
    postcard::from_bytes(body.strip_prefix(&[CHECKED_FORMAT]).filter(|_| is_intact)?).ok()
}

/// Fsyncs the directory `path`, which makes its entries durable.
pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Fsyncs the parent directory of `path`, which makes the entry for `path` durable.
pub(crate) fn sync_parent_dir(path: &Path) -> io::Result<()> {
    let above = path.parent().filter(|above| !above.as_os_str().is_empty());
    match sync_dir(above.unwrap_or(Path::new("."))) {
        // A directory with the mode 0711 cannot be opened, so its whole file system is synced.
        #[cfg(target_os = "linux")]
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Ok(nix::unistd::syncfs(File::open(path)?)?)
        }
        synced => synced,
    }
}
