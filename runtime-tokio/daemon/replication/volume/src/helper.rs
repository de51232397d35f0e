//! The processes that touch a volume's file system on behalf of the node.
//!
//! Each is the node's own binary with [`ARGUMENT`] and one [`Task`]. It keeps no state, so the node can
//! start another if it dies. A failed one prints why.

mod contents;
mod directories;
mod mounts;
mod table;
mod tools;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorate_volume::capacity::Usage;
use serde::{Deserialize, Serialize};

pub use mounts::{lift_stale_limits, limit_dirty_pages, withhold};
pub use table::has_mounts;

/// The first argument of a helper.
pub const ARGUMENT: &str = "--volume-helper";
/// The directory at which a volume's device is served, below the application's directory for mounts.
pub const DEVICE: &str = "device";
/// The directory at which its file system is mounted, in the same place.
pub const ROOT: &str = "root";

/// A user and a group, by number.
pub type Owner = (u32, u32);

/// One volume: a directory at the top of the file system.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Directory {
    /// Its name.
    pub name: String,
    /// Where it appears on the machine. A container's may only be inside the container.
    pub path: Option<PathBuf>,
}

/// What a helper does.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Task {
    /// Creates a file system of this many bytes in a new file.
    Format(PathBuf, u64),
    /// Repairs the file system in a file. The flag allows repairs that may lose data.
    Repair(PathBuf, bool),
    /// Checks that a file has a sound file system, with one of these volumes. It is mounted at the second path.
    Check(PathBuf, PathBuf, Vec<String>),
    /// Mounts the file system in a file at a mount point, and prints the names of its volumes, one on each line.
    Mount(PathBuf, PathBuf),
    /// Mounts each volume at its path, and creates those that are new.
    Bind {
        /// The file system's mount point.
        root: PathBuf,
        /// The volumes.
        volumes: Vec<Directory>,
        /// Who is given them.
        owner: Option<Owner>,
    },
    /// Answers each [`Request`] in its input with a [`Synced`], for what `Mount` has mounted.
    Sync {
        /// The file that shows the device.
        image: PathBuf,
        /// The mount point.
        root: PathBuf,
        /// The volumes' paths, which must stay mounted.
        paths: Vec<PathBuf>,
    },
    /// Grows the file system in a file, which is not mounted, to this many bytes.
    Grow(PathBuf, u64),
    /// Discards the free space of the file system at a mount point.
    Trim(PathBuf),
    /// Unmounts the file system at a mount point, and fails unless the device has all its data.
    Unmount(PathBuf),
    /// Aborts the devices and removes all mounts below a directory, and those that show their files.
    CleanUp(PathBuf),
    /// Copies files and directories into a volume of the file system in `image`.
    Import {
        /// A plain file.
        image: PathBuf,
        /// An empty directory to mount it at.
        root: PathBuf,
        /// The volume's name.
        volume: String,
        /// What to copy, by its path in the volume, which is empty for all of it.
        parts: BTreeMap<PathBuf, PathBuf>,
        /// What the file system may hold, in bytes.
        limit: u64,
        /// Whether the volume's present files may be deleted.
        overwrite: bool,
    },
    /// Copies a file or directory out of the file system in `image`.
    Export {
        /// The file that shows the device.
        image: PathBuf,
        /// An empty directory to mount it at.
        root: PathBuf,
        /// The volume's name.
        volume: String,
        /// What to copy, relative to the volume.
        path: PathBuf,
        /// The copy, which must not exist.
        to: PathBuf,
    },
}

/// A byte of the input of [`Task::Sync`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum Request {
    /// Makes all writes durable in the journal. Without any, it does not touch the disk.
    Commit,
    /// Also writes them to their places.
    WriteBack,
    /// Only reads the figures.
    Examine,
}

/// The answer of [`Task::Sync`], as a line of JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Synced {
    /// The minor number of the loop device.
    pub device: u32,
    used: u64,
    free: u64,
    /// How many files and directories it has.
    #[serde(default)]
    pub used_inodes: u64,
    /// How many it can have. A helper of 0.3.0 reports none.
    #[serde(default)]
    pub inodes: u64,
}

impl Synced {
    /// Returns the file system's figures.
    #[must_use]
    pub fn usage(&self) -> Usage {
        let mut usage = Usage::default();
        usage.used = self.used;
        usage.free = self.free;
        usage
    }
}

/// Why a helper has failed.
#[derive(Debug, thiserror::Error)]
enum HelperError {
    #[error("cannot {0} {1}: {2}")]
    Io(&'static str, PathBuf, io::Error),
    #[error("`{0}` has failed: {1}")]
    Tool(&'static str, String),
    #[error("the file system has become read-only after an error, which the kernel's log has")]
    ReadOnly,
    #[error("{0} was unmounted while the program used it")]
    Unmounted(PathBuf),
    #[error(
        "{1} has files that the new volume `{0}` would hide. Move them away, or stop the application, \
         apply the definition, and copy them in with `quorate app volume import`"
    )]
    WouldHide(String, PathBuf),
    #[error("{0} is a symbolic link: set `path` to the directory itself")]
    Link(PathBuf),
    #[error("`{0}` is not a directory in the image: make it one, or rename the volume")]
    NotDirectory(String),
    #[error("the node has stopped")]
    Abandoned,
    #[error(
        "the image has no directory for any of the volumes `{0}`: mount it, and use `quorate app volume import`"
    )]
    NoVolumes(String),
    #[error("the volume `{0}` is not empty: add `--overwrite` to replace its files")]
    NotEmpty(String),
    #[error("the volume `{0}` did not have `{1}` at that time")]
    NotFound(String, PathBuf),
    #[error(
        "{0} needs more than the {1} MB that the volumes may hold: raise `size`, or free some space"
    )]
    TooLarge(PathBuf, u64),
}

type Result<T> = std::result::Result<T, HelperError>;

/// Returns the function that describes a failure to do `action` to `path`.
fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> HelperError + use<> {
    let path = path.to_owned();
    move |error| HelperError::Io(action, path, error)
}

impl Task {
    /// Returns the arguments of the helper that performs this task.
    pub fn arguments(&self) -> io::Result<[String; 2]> {
        Ok([ARGUMENT.to_owned(), serde_json::to_string(self)?])
    }

    /// Returns whether the helper exits by itself once its output pipe is closed. Killing it would leave its
    /// copy behind.
    #[must_use]
    pub fn ends_by_itself(&self) -> bool {
        matches!(self, Task::Import { .. } | Task::Export { .. })
    }

    fn perform(&self) -> Result<()> {
        match self {
            Task::Format(image, bytes) => tools::format(image, *bytes),
            Task::Repair(image, may_lose) => tools::repair(image, *may_lose),
            Task::Check(image, root, volumes) => contents::check(image, root, volumes),
            Task::Mount(image, root) => mounts::mount(image, root),
            Task::Bind { root, volumes, owner } => mounts::bind(root, volumes, *owner),
            Task::Sync { image, root, paths } => mounts::serve_syncs(image, root, paths),
            Task::Grow(image, bytes) => tools::grow(image, *bytes),
            Task::Trim(root) => tools::trim(root),
            Task::Unmount(root) => mounts::unmount(root),
            Task::CleanUp(directory) => mounts::clean_up(directory),
            Task::Import { image, root, volume, parts, limit, overwrite } => {
                contents::import(image, root, volume, parts, *limit, *overwrite)
            }
            Task::Export { image, root, volume, path, to } => {
                contents::export(image, root, volume, path, to)
            }
        }
    }
}

/// Runs this process as a helper. `arguments` are those after [`ARGUMENT`].
pub fn run(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    quorate_platform::process::set_name(c"quorate-volume");
    let task = arguments.next().and_then(|text| serde_json::from_str::<Task>(text.to_str()?).ok());
    match task.map(|task| task.perform()) {
        Some(Ok(())) => ExitCode::SUCCESS,
        Some(Err(error)) => {
            // The node may be gone.
            let _ = writeln!(io::stderr(), "{error}");
            ExitCode::FAILURE
        }
        None => ExitCode::from(2),
    }
}
