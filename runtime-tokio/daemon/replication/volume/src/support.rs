//! Whether this machine can have volumes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access, geteuid};
use quorate_platform::proc;

/// The oldest kernel whose `syncfs` reports errors.
const MIN_KERNEL: (u32, u32) = (5, 8);
const CAP_SYS_ADMIN: u32 = 21;
/// The programs that volumes need, each with its package.
const TOOLS: [(&str, &str); 5] = [
    ("mke2fs", "e2fsprogs"),
    ("e2fsck", "e2fsprogs"),
    ("resize2fs", "e2fsprogs"),
    ("mount", "util-linux"),
    ("cp", "coreutils"),
];
/// Where they are. A service's `PATH` often lacks the first two.
const DIRECTORIES: [&str; 6] =
    ["/usr/sbin", "/sbin", "/usr/bin", "/bin", "/usr/local/sbin", "/run/current-system/sw/bin"];

/// Why a machine cannot have volumes.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Unsupported {
    /// The system is not Linux, or too old.
    #[error("they need Linux 5.8 or later")]
    Kernel,
    /// The node may not mount file systems.
    #[error("its node does not run as root with CAP_SYS_ADMIN")]
    Privileges,
    /// A device is missing, as in most containers.
    #[error("its node cannot open {0}: {1}")]
    Device(&'static str, String),
    /// The settings of a file system cannot be changed.
    #[error("/sys is read-only for its node")]
    ReadOnlySys,
    /// A program is missing.
    #[error("it has no `{0}`: install {1}, and restart its node")]
    Tool(&'static str, &'static str),
}

pub(crate) fn find_tool(name: &str) -> Option<PathBuf> {
    DIRECTORIES.iter().map(|directory| Path::new(directory).join(name)).find(|path| path.is_file())
}

pub(crate) fn kernel_version() -> Option<(u32, u32)> {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").ok()?;
    let mut numbers = release.split(|char: char| !char.is_ascii_digit()).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Checks that this process can mount a volume.
pub fn check_support() -> Result<(), Unsupported> {
    if kernel_version().is_none_or(|version| version < MIN_KERNEL) {
        return Err(Unsupported::Kernel);
    }
    let capabilities = proc::status(proc::OWN).map_or(0, |status| status.capeff);
    if !geteuid().is_root() || capabilities & 1 << CAP_SYS_ADMIN == 0 {
        return Err(Unsupported::Privileges);
    }
    for device in ["/dev/fuse", "/dev/loop-control"] {
        let opened = File::options().read(true).write(true).open(device);
        opened.map_err(|error| Unsupported::Device(device, error.to_string()))?;
    }
    access("/sys/fs", AccessFlags::W_OK).map_err(|_| Unsupported::ReadOnlySys)?;
    let missing = TOOLS.into_iter().find(|(name, _)| find_tool(name).is_none());
    missing.map_or(Ok(()), |(name, package)| Err(Unsupported::Tool(name, package)))
}
