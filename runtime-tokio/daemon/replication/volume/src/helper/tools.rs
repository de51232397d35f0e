//! Runs the system's tools for ext4 and for loop devices.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStderr, Command, Stdio};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::{HelperError, Result, failed};
use crate::support::find_tool;

/// The features are listed, because each distribution has its own defaults, and any node must be able to
/// mount the result. With `meta_bg`, growth needs no space that was reserved for it.
const FEATURES: &str = "none,has_journal,ext_attr,dir_index,filetype,meta_bg,extent,64bit,flex_bg,\
    sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum";
/// With `data=journal`, a file's data and its size are in one transaction, so a crash leaves no new file
/// empty, and no zeros at the end of one that was appended to. `journal_async_commit` makes a commit one
/// request. The device keeps writes in order, and answers a commit once it is durable, so it needs no barriers.
/// The inode tables need no zeros, because the image has them.
const MOUNT_OPTIONS: &str = "loop,noatime,nodev,nosuid,data=journal,journal_async_commit,nobarrier,\
    discard,noinit_itable,errors=remount-ro";
/// The size of an inode, as `format` sets it.
pub(super) const INODE_BYTES: u64 = 256;
/// Bounds of the journal's size, in MiB.
const JOURNAL_MIB: (u64, u64) = (16, 64);

fn command(name: &'static str, arguments: &[&dyn AsRef<OsStr>]) -> Result<Command> {
    let program =
        find_tool(name).ok_or_else(|| HelperError::Tool(name, "it is not installed".into()))?;
    let mut command = Command::new(program);
    command
        .args(arguments.iter().map(|argument| argument.as_ref()))
        .env("LC_ALL", "C")
        .stdin(Stdio::null());
    Ok(command)
}

/// Returns the error of a tool, with the end of its output.
fn tool_error(name: &'static str, output: &[u8]) -> HelperError {
    let text = String::from_utf8_lossy(output);
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    HelperError::Tool(name, lines[lines.len().saturating_sub(3)..].join(" "))
}

/// Runs a tool. It succeeds if its exit code is below `first_failure`.
fn run(name: &'static str, arguments: &[&dyn AsRef<OsStr>], first_failure: i32) -> Result<()> {
    let output = command(name, arguments)?.output().map_err(failed("run", name.as_ref()))?;
    match output.status.code().is_some_and(|code| code < first_failure) {
        true => Ok(()),
        false => Err(tool_error(name, &[output.stdout, output.stderr].concat())),
    }
}

pub(super) fn format(image: &Path, bytes: u64) -> Result<()> {
    let created = File::options().write(true).create_new(true).mode(0o600).open(image);
    created.and_then(|file| file.set_len(bytes)).map_err(failed("create", image))?;
    let journal = format!("size={}", (bytes >> 26).clamp(JOURNAL_MIB.0, JOURNAL_MIB.1));
    let lazy = "nodiscard,lazy_itable_init=1,lazy_journal_init=1";
    // There is an inode for each block. Their tables take no space until they are used.
    let layout = [
        "-q", "-F", "-b4096", "-I256", "-i4096", "-m0", "-O", FEATURES, "-E", lazy, "-J", &journal,
    ];
    let mut arguments: Vec<&dyn AsRef<OsStr>> = layout.iter().map(|it| it as _).collect();
    arguments.push(&image);
    run("mke2fs", &arguments, 1)
}

pub(super) fn repair(image: &Path, may_lose: bool) -> Result<()> {
    // The codes below 4 mean that errors were corrected.
    run("e2fsck", &[&"-f", &if may_lose { "-y" } else { "-p" }, &image], 4)
}

fn replay_journal(image: &Path) -> Result<()> {
    run("e2fsck", &[&"-p", &"-E", &"journal_only", &image], 4)
}

/// Fails if the file system has errors.
pub(super) fn check(image: &Path) -> Result<()> {
    replay_journal(image)?;
    run("e2fsck", &[&"-f", &"-n", &image], 1)
}

/// Mounts through a new loop device, which the kernel removes with the last mount.
pub(super) fn mount(image: &Path, root: &Path) -> Result<()> {
    run("mount", &[&"-t", &"ext4", &"-o", &MOUNT_OPTIONS, &image, &root], 1)
}

/// Makes a loop device pass on its reads and writes without waiting for earlier ones.
pub(super) fn use_direct_io(device: &Path) -> Result<()> {
    run("losetup", &[&"--direct-io=on", &device], 1)
}

/// An interrupted run leaves the file system marked as having errors, and a repair then completes it.
pub(super) fn grow(image: &Path, bytes: u64) -> Result<()> {
    replay_journal(image)?;
    run("resize2fs", &[&"-f", &image, &format!("{}K", bytes >> 10)], 1)
}

/// Replaces this process, so that killing the helper ends the work.
pub(super) fn trim(root: &Path) -> Result<()> {
    Err(failed("trim", root)(command("fstrim", &[&root])?.exec()))
}

/// Copies with owners, times, links, holes and extended attributes. That may take hours, so it ends with
/// the node.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    let mut command = command("cp", &[&"--archive", &"--no-target-directory", &"--", &from, &to])?;
    let mut child = command.stderr(Stdio::piped()).spawn().map_err(failed("copy", from))?;
    let errors = read_while_attended(child.stderr.take().expect("it is a pipe"));
    if !matches!(errors, Ok(Some(_))) {
        // It may have exited just now.
        let _ = child.kill();
    }
    let status = child.wait().map_err(failed("copy", from))?;
    let errors = errors.map_err(failed("copy", from))?.ok_or(HelperError::Abandoned)?;
    status.success().then_some(()).ok_or_else(|| tool_error("cp", &errors))
}

/// Reads a pipe to its end. Returns `None` as soon as this process's output pipe is closed.
fn read_while_attended(mut pipe: ChildStderr) -> io::Result<Option<Vec<u8>>> {
    let stdout = io::stdout();
    let mut all = Vec::new();
    let mut piece = [0; 4_096];

    loop {
        let mut watched = [
            PollFd::new(stdout.as_fd(), PollFlags::empty()),
            PollFd::new(pipe.as_fd(), PollFlags::POLLIN),
        ];
        match poll(&mut watched, PollTimeout::NONE) {
            Err(Errno::EINTR) => continue,
            polled => polled?,
        };
        if watched[0].any() != Some(false) {
            return Ok(None);
        }

        match pipe.read(&mut piece)? {
            0 => return Ok(Some(all)),
            length => all.extend_from_slice(&piece[..length]),
        }
    }
}
