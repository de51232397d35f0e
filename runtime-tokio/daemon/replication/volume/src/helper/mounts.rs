//! Mounts, syncs and unmounts the file system of a program's volumes.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use quorate_platform::fs::Entry;
use quorate_platform::mounts::Mount;
use quorate_volume::BLOCK_BYTES;
use quorate_volume::ext4::Superblock;
use rustix::fs::StatVfsMountFlags;

use super::table;
use super::{Directory, HelperError, Owner, Request, Result, Synced, directories, failed, tools};
use crate::kernel;
use crate::support::kernel_version;

/// The oldest kernel in which a commit of the journal includes what was written through a mapping.
const JOURNALS_MAPPINGS: (u32, u32) = (5, 10);
/// Time that the kernel gets to record an error in the superblock, and the interval at which that is read.
const MARK_TIMEOUT: Duration = Duration::from_secs(2);
const MARK_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// What ext4 withholds by default, for metadata that cannot fail, in bytes.
const MIN_RESERVED_BYTES: u64 = 16 << 20;

/// Returns the file of the loop device that is mounted at `root`.
fn loop_device(root: &Path) -> Result<PathBuf> {
    let mount = table::find(root)?.ok_or_else(|| HelperError::Unmounted(root.to_owned()))?;
    let link = Path::new("/sys/dev/block").join(&mount.device);
    let name = fs::read_link(&link).map_err(failed("read", &link))?;
    Ok(Path::new("/dev").join(name.file_name().unwrap_or_default()))
}

pub(super) fn mount(image: &Path, root: &Path) -> Result<()> {
    tools::mount(image, root)?;
    // Without it the volume is as safe, but slower, and its reads wait behind its writes.
    let _ = tools::use_direct_io(&loop_device(root)?);

    let list = || {
        fs::read_dir(root)?
            .try_for_each(|it| writeln!(io::stdout(), "{}", it?.file_name().display()))
    };
    list().map_err(failed("list", root))
}

pub(super) fn bind(root: &Path, volumes: &[Directory], owner: Option<Owner>) -> Result<()> {
    for Directory { name, path } in volumes {
        // The unmount would remove the link's target.
        if let Some(path) = path.as_ref().filter(|path| path.is_symlink()) {
            return Err(HelperError::Link(path.clone()));
        }

        let source = root.join(name);
        if directories::find(root, name)?.is_none() {
            if let Some(path) = path.as_ref().filter(|path| directories::has_files(path)) {
                return Err(HelperError::WouldHide(name.clone(), path.clone()));
            }
            directories::create(&source)?;
        }
        owner.into_iter().try_for_each(|owner| directories::give(root, name, owner))?;

        let Some(path) = path else { continue };
        directories::create(path)?;
        // The program's user may have put a link on the way.
        let target = Entry::inside(path).map_err(failed("enter", path))?;
        kernel::bind(&source, target.path()).map_err(failed("mount the volume at", path))?;
    }
    Ok(())
}

/// Makes writers wait while the loop device with this minor number has `bytes` of dirty pages.
pub fn limit_dirty_pages(device: u32, bytes: u64) {
    set_dirty_limit(&format!("7:{device}"), Some(bytes));
}

/// Lifts the limits of the loop devices that are not in use. When a container is killed, its mounts end
/// without anyone to do that.
pub fn lift_stale_limits() {
    for entry in fs::read_dir("/sys/class/bdi").into_iter().flatten().flatten() {
        let device = entry.file_name().to_string_lossy().into_owned();
        let is_attached = Path::new("/sys/dev/block").join(&device).join("loop").exists();
        if device.starts_with("7:") && !is_attached {
            set_dirty_limit(&device, None);
        }
    }
}

/// Sets or lifts the limit. It belongs to the loop device, which outlives the mount.
fn set_dirty_limit(device: &str, bytes: Option<u64>) {
    let settings = Path::new("/sys/class/bdi").join(device);
    let set = |name: &str, value: u64| fs::write(settings.join(name), value.to_string());
    // Without a limit, commits only wait longer beside a large write. Before Linux 6.2 the smallest is
    // one percent.
    let _ = set("strict_limit", bytes.is_some().into());
    let _ = match bytes {
        Some(bytes) => set("max_bytes", bytes).or_else(|_| set("max_ratio", 1)),
        None => set("max_ratio", 100),
    };
}

/// Makes the file system on the loop device with this minor number refuse its last `bytes` to everyone.
/// It does not touch the mount.
pub fn withhold(device: u32, bytes: u64, cluster_bytes: u64) -> io::Result<()> {
    let name = fs::read_link(format!("/sys/dev/block/7:{device}"))?;
    let setting = Path::new("/sys/fs/ext4").join(name.file_name().unwrap_or_default());
    let clusters = bytes.max(MIN_RESERVED_BYTES) / cluster_bytes;
    fs::write(setting.join("reserved_clusters"), clusters.to_string())
}

/// Writes all dirty data of a mount to its device, and flushes that.
fn sync(root: &Path, directory: &File) -> Result<rustix::fs::StatVfs> {
    kernel::sync_file_system(directory).map_err(failed("sync", root))?;
    examine(root, directory)
}

/// An fsync of a directory commits the whole journal, which with `data=journal` has every write.
fn commit(root: &Path, directory: &File) -> Result<rustix::fs::StatVfs> {
    directory.sync_all().map_err(failed("sync", root))?;
    examine(root, directory)
}

fn examine(root: &Path, directory: &File) -> Result<rustix::fs::StatVfs> {
    let status =
        rustix::fs::fstatvfs(directory).map_err(|error| failed("examine", root)(error.into()))?;
    // A sync succeeds on such a file system, although it has dropped the data.
    match status.f_flag.contains(StatVfsMountFlags::RDONLY) {
        true => Err(HelperError::ReadOnly),
        false => Ok(status),
    }
}

/// A sync fails as soon as the kernel finds an inconsistency, and the node then ends the device. The mark that
/// makes the next mount repair it is written a little later. This returns at once if the device has failed.
#[expect(
    clippy::disallowed_methods,
    reason = "the helper has no runtime, and the kernel sends no event"
)]
fn await_error_mark(device: &File) {
    let deadline = Instant::now() + MARK_TIMEOUT;
    let mut first = [0; BLOCK_BYTES];
    while Instant::now() < deadline && device.read_exact_at(&mut first, 0).is_ok() {
        if Superblock::read(&first).is_none_or(|it| it.has_errors) {
            // The sync's own error is reported.
            return drop(device.sync_data());
        }
        thread::sleep(MARK_POLL_INTERVAL);
    }
}

pub(super) fn serve_syncs(image: &Path, root: &Path, paths: &[PathBuf]) -> Result<()> {
    let directory = File::open(root).map_err(failed("open", root))?;
    let device_file = File::open(image).map_err(failed("open", image))?;
    let device = directory.metadata().map_err(failed("examine", root))?.dev();
    let has_whole_commits = kernel_version().is_some_and(|it| it >= JOURNALS_MAPPINGS);

    let mut request = [0];
    while io::stdin().read(&mut request).map_err(failed("read", "stdin".as_ref()))? > 0 {
        let is_sync = request != [Request::Examine as u8];
        let status = match request == [Request::Commit as u8] && has_whole_commits {
            _ if !is_sync => examine(root, &directory),
            true => commit(root, &directory),
            false => sync(root, &directory),
        };
        let status = status.inspect_err(|_| await_error_mark(&device_file))?;

        if is_sync {
            // Some kernels report success after the device has failed. A device never recovers, so one that
            // still answers has received everything.
            device_file.sync_data().map_err(failed("flush", image))?;
        }

        let is_mounted = |path: &&PathBuf| fs::metadata(path).is_ok_and(|it| it.dev() == device);
        if let Some(path) = paths.iter().find(|path| !is_mounted(path)) {
            return Err(HelperError::Unmounted(path.clone()));
        }

        // ext4 leaves the inode tables out of its figures, but what is used of them takes space in the image.
        let used_inodes = status.f_files.saturating_sub(status.f_ffree);
        let synced = Synced {
            device: rustix::fs::minor(device as _),
            used: (status.f_blocks - status.f_bfree) * status.f_frsize
                + used_inodes * tools::INODE_BYTES,
            free: status.f_bfree * status.f_frsize,
            used_inodes,
            inodes: status.f_files,
        };
        let line = serde_json::to_string(&synced).expect("numbers can be encoded");
        writeln!(io::stdout(), "{line}").map_err(failed("write", "stdout".as_ref()))?;
    }
    Ok(())
}

pub(super) fn unmount(root: &Path) -> Result<()> {
    let mount = table::find(root)?.ok_or_else(|| HelperError::Unmounted(root.to_owned()))?;
    // Whoever still uses a mount, also in another namespace, keeps the unmount from writing anything.
    sync(root, &File::open(root).map_err(failed("open", root))?)?;
    remove(&mount)
}

/// Removes every mount of a file system. The first is removed last, because it leads to the others.
fn remove(first: &Mount) -> Result<()> {
    set_dirty_limit(&first.device, None);
    for mount in table::read()?.iter().rev().filter(|mount| mount.device == first.device) {
        kernel::unmount(&mount.target).map_err(failed("unmount", &mount.target))?;
        // This also ends the copies of the mount in other namespaces, and leaves no directory in which a
        // program could start without its data. A directory that has files stays.
        let _ = fs::remove_dir(&mount.target);
    }
    Ok(())
}

pub(super) fn clean_up(directory: &Path) -> Result<()> {
    let mut own = table::read()?;
    own.retain(|mount| mount.target.starts_with(directory));
    own.iter().filter(|mount| mount.is_fuse()).for_each(|mount| kernel::abort(&mount.target));
    own.sort_by_key(Mount::is_fuse);
    for mount in own {
        if mount.is_fuse() {
            // The abort may have unmounted it, and its number may already be another connection's.
            kernel::unmount(&mount.target).map_err(failed("unmount", &mount.target))?;
        } else {
            remove(&mount)?;
        }
    }
    remove_empty(directory);
    Ok(())
}

/// Removes a tree of empty directories. It never descends into a mount, which is not empty or is busy.
fn remove_empty(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir())
            && fs::remove_dir(entry.path())
                .is_err_and(|error| error.kind() == ErrorKind::DirectoryNotEmpty)
        {
            remove_empty(&entry.path());
        }
    }
    // What remains does no harm.
    let _ = fs::remove_dir(directory);
}
