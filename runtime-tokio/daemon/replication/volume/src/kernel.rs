//! The system calls that only Linux has.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{Advice, FallocateFlags};

/// Fails all requests to the device that is served at `directory`, now and later, even if its server is
/// stopped. The processes that wait for its file system can then be killed. It does not block.
pub fn abort(directory: &Path) {
    // This aborts the connection first. It then fails if the file is in use, or nothing is mounted.
    let _ = umount2(directory, MntFlags::MNT_FORCE);
}

/// Tells the kernel that this thread serves a block device, so that its allocations do not wait for that
/// device's dirty pages.
pub(crate) fn become_io_flusher() {
    // It needs CAP_SYS_RESOURCE. Without that, only the limit on the device's dirty pages protects it.
    let _ = rustix::process::configure_io_flusher_behavior(true);
}

pub(crate) fn punch(file: &File, range: Range<u64>) -> io::Result<()> {
    let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    Ok(rustix::fs::fallocate(file, mode, range.start, range.end - range.start)?)
}

/// Allocates a range, without extending the file.
pub(crate) fn allocate(file: &File, range: Range<u64>) -> io::Result<()> {
    Ok(rustix::fs::fallocate(
        file,
        FallocateFlags::KEEP_SIZE,
        range.start,
        range.end - range.start,
    )?)
}

pub(crate) fn evict(file: &File, range: Range<u64>) {
    // It is only advice.
    let _ = rustix::fs::fadvise(
        file,
        range.start,
        (range.end - range.start).try_into().ok(),
        Advice::DontNeed,
    );
}

pub(crate) fn sync_file_system(file: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(file)?)
}

pub(crate) fn bind(source: &Path, target: &Path) -> io::Result<()> {
    Ok(mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

/// Unmounts, or else detaches a mount that is in use.
pub(crate) fn unmount(target: &Path) -> io::Result<()> {
    let no_links = MntFlags::UMOUNT_NOFOLLOW;
    match umount2(target, no_links).or_else(|_| umount2(target, no_links | MntFlags::MNT_DETACH)) {
        // It has gone with another mount.
        Err(Errno::EINVAL | Errno::ENOENT) => Ok(()),
        unmounted => Ok(unmounted?),
    }
}

/// Makes the later mounts of this process invisible to others. They end with it.
pub(crate) fn keep_mounts_private() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let flags = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    Ok(mount(None::<&str>, "/", None::<&str>, flags, None::<&str>)?)
}
