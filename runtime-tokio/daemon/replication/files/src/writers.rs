//! Finds the descriptors through which processes can write to files.
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

use std::fs::{self, DirEntry};
use std::path::Path;

use nix::libc::{O_ACCMODE, O_RDONLY};

use crate::root::stamp;

/// A descriptor that is open for writing.
pub(crate) struct Writer {
    /// The file's device and inode numbers.
    pub(crate) file: (u64, u64),
    /// The flags of `open`.
    pub(crate) flags: i32,
}

/// Returns the writers of the files whose names are `wanted`, in all processes that this user may
/// inspect. A name may end with ` (deleted)`.
pub(crate) fn find(wanted: impl Fn(&Path) -> bool) -> Vec<Writer> {
    // Processes exit and close their files at any time.
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let writer = |process: &Path, descriptor: DirEntry| {
        descriptor.path().read_link().ok().filter(|name| name.is_absolute() && wanted(name))?;
        let info = fs::read_to_string(process.join("fdinfo").join(descriptor.file_name())).ok()?;
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
        let flags =
            i32::from_str_radix(flags.trim(), 8).ok().filter(|it| it & O_ACCMODE != O_RDONLY)?;
        Some(Writer { file: stamp(&fs::metadata(descriptor.path()).ok()?).file, flags })
    };
    let mut writers = Vec::new();
    for process in entries(Path::new("/proc")).map(|it| it.path()) {
        writers.extend(entries(&process.join("fd")).filter_map(|it| writer(&process, it)));
    }
    writers
}
