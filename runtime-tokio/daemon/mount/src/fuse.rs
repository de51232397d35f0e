//! Translates the kernel's requests, which are served one at a time.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use fuser::{
    Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, InitFlags, KernelConfig, LockOwner, Mode, OpenAccMode, OpenFlags, Owner, RenameFlags,
    ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen,
    ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, TimeOrNow, WriteFlags,
};
use nix::fcntl::OFlag;
use nix::sys::statvfs::statvfs;
use nix::unistd::{getgid, getuid};

use crate::Result;
use crate::contents::ReadAhead;
use crate::files::{Files, now_ns};
use crate::inodes::Inodes;
use crate::metadata::{nanoseconds, time};
use crate::store::Store;
use crate::view::{Entry, Location, Role};

/// How long the kernel may cache attributes, and the name of a directory.
const TTL: Duration = Duration::from_millis(500);
/// A file's name is not cached. `stat` would report an inode that `open` no longer finds, and `cp`
/// would refuse the file.
const FILE_TTL: Duration = Duration::ZERO;

/// The inode number in listings, which no program may rely on. Zero would hide the entry.
const UNKNOWN_INODE: INodeNo = INodeNo(u32::MAX as u64);
/// The handles of files only say whether they are open for writing.
const READER: FileHandle = FileHandle(0);
const WRITER: FileHandle = FileHandle(1);
const BLOCK_BYTES: u32 = 128 << 10;
const MAX_NAME_BYTES: u32 = 255;

pub(crate) struct Fuse {
    files: Mutex<Files>,
    listings: Mutex<Listings>,
}

/// The entries of each open directory, as of its last read from the start.
#[derive(Default)]
struct Listings {
    open: BTreeMap<u64, Vec<(Vec<u8>, FileType)>>,
    last_handle: u64,
}

fn attributes(files: &mut Files, number: u64) -> Result<FileAttr> {
    let inode = files.inodes.get(number)?;
    let modified = time(inode.stat.metadata.modified_ns);
    Ok(FileAttr {
        ino: INodeNo(number),
        size: inode.stat.size,
        blocks: inode.stat.size.div_ceil(512),
        atime: modified,
        mtime: modified,
        ctime: modified,
        crtime: modified,
        kind: inode.kind,
        perm: inode.stat.metadata.mode,
        nlink: inode.location.is_some().into(),
        uid: getuid().as_raw(),
        gid: getgid().as_raw(),
        rdev: 0,
        blksize: BLOCK_BYTES,
        flags: 0,
    })
}

fn done(result: Result<()>, reply: ReplyEmpty) {
    match result {
        Ok(()) => reply.ok(),
        Err(errno) => reply.error(errno),
    }
}

impl Fuse {
    pub(crate) fn new(store: Store) -> Fuse {
        let root = Location { key: Vec::new(), role: Role::Directory };
        let inodes = Inodes::new(Entry::new(root, Vec::new(), 0o755, now_ns()));
        let files = Files { store, inodes, ahead: ReadAhead::default(), retries: VecDeque::new() };
        Fuse { files: Mutex::new(files), listings: Mutex::default() }
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().expect("a panic ends the mount")
    }

    fn listings(&self) -> MutexGuard<'_, Listings> {
        self.listings.lock().expect("a panic ends the mount")
    }

    fn entry(&self, reply: ReplyEntry, find: impl FnOnce(&mut Files) -> Result<u64>) {
        let files = &mut self.files();
        match find(files).and_then(|number| attributes(files, number)) {
            Ok(it) if it.kind == FileType::Directory => reply.entry(&TTL, &it, Generation(0)),
            Ok(it) => reply.entry(&FILE_TTL, &it, Generation(0)),
            Err(errno) => reply.error(errno),
        }
    }

    fn attributes(&self, inode: INodeNo, reply: ReplyAttr, before: Result<()>) {
        match before.and_then(|()| attributes(&mut self.files(), inode.0)) {
            Ok(attributes) => reply.attr(&TTL, &attributes),
            Err(errno) => reply.error(errno),
        }
    }

    fn resize(&self, number: u64, size: u64, is_open: bool) -> Result<()> {
        let files = &mut self.files();
        if is_open {
            return files.truncate(number, size);
        }
        files.open(number, true)?;
        let saved = files.truncate(number, size).and_then(|()| files.save(number));
        saved.and(files.release(number, true))
    }
}

impl Filesystem for Fuse {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Keeps the parts of one large direct write in order.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        // Otherwise other nodes would see an empty file before each new version.
        let added = config.add_capabilities(InitFlags::FUSE_ATOMIC_O_TRUNC);
        added.map_err(|_| io::Error::other("the kernel's FUSE lacks atomic truncation"))
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.entry(reply, |files| files.look_up((parent.0, name.as_bytes())));
    }

    fn forget(&self, _: &Request, inode: INodeNo, lookups: u64) {
        self.files().inodes.forget(inode.0, lookups);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        self.attributes(inode, reply, Ok(()));
    }

    fn setattr(
        &self,
        _: &Request,
        inode: INodeNo,
        SetAttr { mode, size, mtime, .. }: SetAttr,
        handle: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let modified_ns = mtime.map(|mtime| match mtime {
            TimeOrNow::SpecificTime(at) => nanoseconds(at),
            TimeOrNow::Now => now_ns(),
        });
        let resized = size.map_or(Ok(()), |size| self.resize(inode.0, size, handle.is_some()));
        let set = || self.files().set_metadata(inode.0, mode.map(|it| it.bits()), modified_ns);
        self.attributes(inode, reply, resized.and_then(|()| set()));
    }

    fn readlink(&self, _: &Request, inode: INodeNo, reply: ReplyData) {
        match self.files().current_value(inode.0) {
            Ok(target) => reply.data(&target),
            Err(errno) => reply.error(errno),
        }
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let name = (parent.0, name.as_bytes());
        self.entry(reply, |files| files.make_directory(name, mode.bits()));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        done(self.files().unlink((parent.0, name.as_bytes())), reply);
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        done(self.files().remove_directory((parent.0, name.as_bytes())), reply);
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (name, target) = ((parent.0, name.as_bytes()), target.as_os_str().as_bytes());
        self.entry(reply, |files| files.make_symlink(name, target));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !RenameFlags::RENAME_NOREPLACE.contains(flags) {
            return reply.error(Errno::EINVAL);
        }
        let (from, to) = ((parent.0, name.as_bytes()), (new_parent.0, new_name.as_bytes()));
        done(self.files().rename(from, to, flags.is_empty()), reply);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        _flags: OpenFlags,
        _kill_suid_gid: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let files = &mut self.files();
        let created = files.create((parent.0, name.as_bytes()), mode.bits());
        match created.and_then(|number| attributes(files, number)) {
            Ok(it) => reply.created(&FILE_TTL, &it, Generation(0), WRITER, FopenFlags::empty()),
            Err(errno) => reply.error(errno),
        }
    }

    fn open(&self, _: &Request, inode: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let truncates = OFlag::from_bits_retain(flags.0).contains(OFlag::O_TRUNC);
        let (files, writes) = (&mut self.files(), flags.acc_mode() != OpenAccMode::O_RDONLY);
        if let Err(errno) = files.open(inode.0, writes || truncates) {
            return reply.error(errno);
        }
        if truncates && let Err(errno) = files.truncate(inode.0, 0) {
            let _ = files.release(inode.0, true);
            return reply.error(errno);
        }
        let handle = if writes || truncates { WRITER } else { READER };
        reply.opened(handle, FopenFlags::FOPEN_KEEP_CACHE);
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut reply = Some(reply);
        let send = |bytes: &[u8]| reply.take().into_iter().for_each(|reply| reply.data(bytes));
        if let Err(errno) = self.files().read(inode.0, (offset, size.into()), send) {
            reply.into_iter().for_each(|reply| reply.error(errno));
        }
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.files().write(inode.0, offset, bytes) {
            Ok(()) => reply.written(bytes.len() as u32),
            Err(errno) => reply.error(errno),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        // Without this call glibc emulates it by reading, which fails on a write-only descriptor.
        let result = match mode {
            _ if mode.is_empty() => self.files().extend(inode.0, offset.saturating_add(length)),
            FallocateFlags::FALLOC_FL_KEEP_SIZE => Ok(()),
            _ => Err(Errno::EOPNOTSUPP),
        };
        done(result, reply);
    }

    fn flush(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        _: LockOwner,
        reply: ReplyEmpty,
    ) {
        // A reader must not publish a version that is still being written.
        done(if handle == WRITER { self.files().save(inode.0) } else { Ok(()) }, reply);
    }

    fn fsync(&self, _: &Request, inode: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        done(self.files().save(inode.0), reply);
    }

    fn release(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        done(self.files().release(inode.0, handle == WRITER), reply);
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let mut listings = self.listings();
        listings.last_handle += 1;
        reply.opened(FileHandle(listings.last_handle), FopenFlags::empty());
    }

    fn readdir(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let mut listings = self.listings();
        let listing = listings.open.entry(handle.0).or_default();
        if offset == 0 || listing.is_empty() {
            let dots = [".", ".."].map(|name| (name.as_bytes().to_vec(), FileType::Directory));
            match self.files().list(inode.0) {
                // Reversed, so that `rm -r` deletes conflicting versions before their file.
                Ok(found) => *listing = dots.into_iter().chain(found.into_iter().rev()).collect(),
                Err(errno) => return reply.error(errno),
            }
        }
        for (next, (name, kind)) in (offset + 1..).zip(listing.iter().skip(offset as usize)) {
            if reply.add(UNKNOWN_INODE, next, *kind, OsStr::from_bytes(name)) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.listings().open.remove(&handle.0);
        reply.ok();
    }

    fn fsyncdir(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        // Each change of a directory is durable when it returns.
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let Ok(disk) = statvfs(self.files().store.data()) else { return reply.error(Errno::EIO) };
        let (all, free, available) = (disk.blocks(), disk.blocks_free(), disk.blocks_available());
        let unit = disk.fragment_size() as u32;
        reply.statfs(all, free, available, 0, 0, unit, MAX_NAME_BYTES, unit);
    }
}
