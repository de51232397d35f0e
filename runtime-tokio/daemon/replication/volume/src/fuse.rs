//! Shows a [`Device`] as a file, to which a loop device can be attached.

use std::cell::Cell;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use fuser::{
    Config, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, Session, SessionACL, WriteFlags,
};
use nix::mount::{MsFlags, mount};
use quorate_volume::{BLOCK_BYTES, MAX_VOLUME_BYTES};

use crate::device::{Device, Refusal};
use crate::kernel;

/// The attributes never change.
const TTL: Duration = Duration::from_secs(1 << 30);
const FILE: INodeNo = INodeNo(2);
/// Maximum number of reads and writes in progress. It is more than the loop device's 128 requests make, so that
/// writes that wait keep no read out.
const MAX_REQUESTS: u16 = 1_024;

struct Served(Arc<dyn Device>);

/// Mounts a file system at `directory`, and returns the path of the file that shows `device`. It is
/// served until the connection is [aborted](crate::abort), or this process ends.
pub fn serve(device: Arc<dyn Device>, directory: &Path) -> io::Result<PathBuf> {
    // `mount` reuses a loop device whose file has the same name, even that of a dead connection.
    let name = format!("image-{:x}", getrandom::u64().map_err(io::Error::other)?);

    // The last process of a mount namespace unmounts the volumes as it exits, before its files are closed, and
    // would wait forever for its own connection. This file keeps the namespace until they are.
    let namespace = File::open("/proc/self/ns/mnt")?;
    let connection = File::options().read(true).write(true).open("/dev/fuse")?;
    let options = format!("fd={},rootmode=40700,user_id=0,group_id=0", connection.as_raw_fd());
    let flags = MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    mount(Some("quorate"), directory, Some("fuse.quorate"), flags, Some(options.as_str()))?;

    // A second thread would reorder writes, and a page that was read earlier could overwrite one read later.
    let mut config = Config::default();
    config.n_threads = Some(1);
    // The loop device's requests have the credentials of whoever uses the volume. The directory's
    // parent keeps other users from the file.
    let session = Session::from_fd(Served(device), connection.into(), SessionACL::All, config)?;

    // It ends with an error after an abort, which the users of the file see for themselves.
    let run = move || drop((session.run(), namespace));
    thread::Builder::new().name("volume-device".to_owned()).spawn(run)?;
    Ok(directory.join(name))
}

fn attributes(inode: INodeNo) -> FileAttr {
    let is_file = inode == FILE;
    FileAttr {
        ino: inode,
        size: if is_file { MAX_VOLUME_BYTES } else { 0 },
        blocks: 0,
        atime: SystemTime::UNIX_EPOCH,
        mtime: SystemTime::UNIX_EPOCH,
        ctime: SystemTime::UNIX_EPOCH,
        crtime: SystemTime::UNIX_EPOCH,
        kind: if is_file { FileType::RegularFile } else { FileType::Directory },
        perm: if is_file { 0o600 } else { 0o700 },
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: BLOCK_BYTES as u32,
        flags: 0,
    }
}

/// Marks the session's thread, which `fuser` starts, before it allocates for a request.
fn prepare_thread() {
    thread_local!(static IS_FLUSHER: Cell<bool> = const { Cell::new(false) });
    if !IS_FLUSHER.replace(true) {
        kernel::become_io_flusher();
    }
}

impl Served {
    fn device(&self) -> &dyn Device {
        prepare_thread();
        &*self.0
    }
}

fn finish(reply: ReplyEmpty, result: &Result<(), Refusal>) {
    if result.is_ok() { reply.ok() } else { reply.error(Errno::EIO) }
}

impl Filesystem for Served {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        config.set_max_background(MAX_REQUESTS).expect("it is not zero");
        Ok(())
    }

    fn lookup(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.entry(&TTL, &attributes(FILE), Generation(0));
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&TTL, &attributes(inode));
    }

    /// The loop device discards in units of the block size, and not at all without one.
    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(0, 0, 0, 0, 0, BLOCK_BYTES as u32, 255, BLOCK_BYTES as u32);
    }

    /// The volume's own file system has a page cache.
    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut buffer =
            vec![0; u64::from(size).min(MAX_VOLUME_BYTES.saturating_sub(offset)) as usize];
        match self.device().read(offset.min(MAX_VOLUME_BYTES), &mut buffer) {
            Ok(()) => reply.data(&buffer),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let length = data.len() as u32;
        // A reply that is dropped is an error too.
        let answer = move |has_succeeded| match has_succeeded {
            true => reply.written(length),
            false => reply.error(Errno::EIO),
        };
        self.device().write(offset, data, Box::new(answer));
    }

    /// The loop device only punches holes and zeroes ranges, which are the same here.
    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let zeroing = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE;
        if !mode.intersects(zeroing) {
            return reply.ok();
        }
        finish(reply, &self.device().discard(offset..offset + length));
    }

    /// What the file system has committed is [durable already](crate::answers).
    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        finish(reply, &self.device().check());
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }
}
