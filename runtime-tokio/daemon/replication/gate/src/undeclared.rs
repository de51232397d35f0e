//! Recognizes the commits of databases that are not declared, but lie in a replicated directory.
//!
//! As for a declared one, the gate performs the commit's last write itself. The call then waits like an
//! fsync, until the host has replicated the changed files.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::libc::{O_PATH, S_IWUSR};

use crate::system::Held;
use crate::wal::{self, FRAME_HEADER_BYTES, FrameHeader, HEADER_BYTES};

/// The start of a WAL, without the bit that gives the byte order of its checksums.
const MAGIC: [u8; 3] = [0x37, 0x7f, 0x06];
/// SQLite's largest page size. The program controls the WAL's header.
const MAX_PAGE_BYTES: u32 = 65_536;

/// Performs a write of `length` bytes if it completes a commit, and then returns the WAL's path.
pub(crate) fn complete_commit(held: &Held, length: usize) -> io::Result<Option<PathBuf>> {
    let Some(path) = held.path().filter(|it| is_wal_name(it)) else { return Ok(None) };
    // The host warns of a WAL that changes without such commits.
    let Ok(Some(file)) = open_own_wal(held) else { return Ok(None) };
    let header = wal::read::<HEADER_BYTES>(&file, 0)?.filter(|it| it.starts_with(&MAGIC));
    let Some(header) = header else { return Ok(None) };
    let page_size = u32::from_be_bytes([header[8], header[9], header[10], header[11]]);
    if page_size > MAX_PAGE_BYTES {
        return Ok(None);
    }
    let offset = held.offset()?;
    let data = match length {
        FRAME_HEADER_BYTES => last_header(held, &file, page_size, offset)?,
        _ if length == page_size as usize => last_page(held, &file, page_size, offset)?,
        _ => None,
    };
    let Some(data) = data else { return Ok(None) };
    held.check_is_blocked()?;
    file.write_all_at(&data, offset)?;
    Ok(Some(path))
}

/// Returns the frame header that the call writes, if it completes a commit.
fn last_header(
    held: &Held,
    wal: &File,
    page_size: u32,
    offset: u64,
) -> io::Result<Option<Vec<u8>>> {
    let mut header = FrameHeader::default();
    held.read_data(&mut header.0)?;
    Ok(header.completes_commit(wal, page_size, offset)?.then(|| header.0.to_vec()))
}

/// Returns the page that the call writes, if it may complete a commit. A blank header may be stale,
/// which only makes the host replicate the files once more.
fn last_page(held: &Held, wal: &File, page_size: u32, offset: u64) -> io::Result<Option<Vec<u8>>> {
    let frame_at = offset.saturating_sub(FRAME_HEADER_BYTES as u64);
    let header = FrameHeader::read(wal, page_size, frame_at)?.filter(FrameHeader::is_commit);
    let Some(header) = header else { return Ok(None) };
    if !header.is_blank() && !header.is_current(wal)? {
        return Ok(None);
    }
    let mut page = vec![0; page_size as usize];
    held.read_data(&mut page)?;
    Ok(Some(page))
}

fn is_wal_name(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().ends_with(b"-wal")
}

/// Opens the call's file, if the program's user owns it and may write to it. The host may be root, and
/// the program can exchange its descriptor at any time, so only our own is examined.
fn open_own_wal(held: &Held) -> io::Result<Option<File>> {
    let found = File::options().read(true).custom_flags(O_PATH).open(held.descriptor_in("fd"))?;
    let own_path = PathBuf::from(format!("/proc/self/fd/{}", found.as_raw_fd()));
    let metadata = found.metadata()?;
    let status = fs::read(format!("/proc/{}/status", held.thread()))?;
    let status = String::from_utf8_lossy(&status);
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"));
    // The last ID is the one that counts for files.
    let user = ids.and_then(|it| it.split_whitespace().next_back()?.parse().ok());
    let is_own = Some(metadata.uid()) == user && metadata.mode() & S_IWUSR != 0;
    if !(is_own && metadata.is_file() && is_wal_name(&own_path.read_link()?)) {
        return Ok(None);
    }
    File::options().read(true).write(true).open(own_path).map(Some)
}
