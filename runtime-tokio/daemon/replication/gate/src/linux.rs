//! The Linux implementation: the seccomp listener, and the unsafe system calls.

use std::fs::{self, Metadata};
use std::io::{self, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use nix::errno::Errno;
use nix::libc::{self, c_int, c_long, c_ulong, seccomp_notif, seccomp_notif_resp, sock_fprog};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::uio::{RemoteIoVec, process_vm_readv};
use nix::unistd::Pid;

use crate::filter::{self, ARCHITECTURE, OPENS, SET_ATTRIBUTE, X32};
use crate::waits::Wait;
use crate::{Flush, Unusable, probe};

/// With this flag, signals do not interrupt an fsync that the listener has received. Databases
/// would treat an interruption as a disk failure. Requires Linux 5.19.
const WAIT_KILLABLE: c_ulong = libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
/// The response flag that lets a system call proceed. Requires Linux 5.5.
const CONTINUE: u32 = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
/// The request that sets a listener's flags, and the flag that makes a blocked thread and the
/// listener take turns on one CPU. Requires Linux 6.6.
const SET_FLAGS: u32 = 0x4008_2104;
const SYNC_WAKE_UP: c_ulong = 1;
/// The request that checks a call's ID, as it was numbered before Linux 5.9. Later kernels accept it too.
const ID_VALID: u32 = 0x8008_2102;

/// The kind of a blocked system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Fsync,
    Msync,
    /// `pwritev2` with `RWF_DSYNC` or `RWF_SYNC`.
    DurableWrite,
    /// `sync` or `syncfs`.
    Sync,
    Truncate,
    /// `open` or `openat` with `O_SYNC` or `O_DSYNC`. Has the index of the flags among the arguments.
    Open(usize),
    /// `mmap` of a file, shared and writable.
    Map,
    SetAttribute {
        is_by_path: bool,
    },
    Write {
        length: usize,
    },
}

/// The event that ended a wait for a system call.
pub(crate) enum Arrival {
    Call(Held),
    Bell,
    /// Every process behind the gate has exited.
    End,
}

/// A gate that blocks the fsyncs of all processes that were started behind it. For SQLite, use
/// [`CommitGate`](crate::CommitGate), which also covers commits without an fsync.
#[derive(Debug)]
pub struct Gate {
    listener: Arc<OwnedFd>,
}

/// A blocked fsync. Dropping this makes the fsync fail, so that no commit is acknowledged by
/// accident.
#[derive(Debug)]
pub struct Held {
    listener: Arc<OwnedFd>,
    id: u64,
    thread: u32,
    /// The system call's number, if it is a native one.
    number: Option<c_long>,
    arguments: [u64; 6],
    is_answered: bool,
    pub(crate) wait: Option<Wait>,
}

impl Gate {
    /// Runs `start` on a new thread. All processes that it starts are behind the gate. So is the
    /// thread itself, which therefore must not fsync.
    ///
    /// # Errors
    ///
    /// Fails if the kernel does not allow the filter.
    pub fn around<T: Send>(start: impl FnOnce() -> T + Send) -> io::Result<(Gate, T)> {
        thread::scope(|scope| {
            let behind = scope.spawn(|| -> io::Result<(Gate, T)> {
                let gate = Gate::before_this_thread()?;
                Ok((gate, start()))
            });
            behind.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Puts the calling thread behind the gate, together with all threads and processes that it
    /// starts from now on. None of those threads may fsync. Intended for a process that exists only
    /// to run one program.
    ///
    /// # Errors
    ///
    /// Fails if the kernel does not allow the filter.
    pub fn before_this_thread() -> io::Result<Gate> {
        listen(None).map(Gate::from_listener)
    }

    /// Like `before_this_thread`, and also blocks the calls that could write a WAL frame with one
    /// of these page sizes.
    pub(crate) fn for_pages(page_sizes: &[u32]) -> io::Result<Gate> {
        listen(Some(page_sizes)).map(Gate::from_listener)
    }

    pub(crate) fn from_listener(listener: OwnedFd) -> Gate {
        Gate { listener: Arc::new(listener) }
    }

    pub(crate) fn listener(&self) -> &OwnedFd {
        &self.listener
    }

    /// Waits for the next fsync. Returns `None` once every process behind the gate has exited.
    ///
    /// # Errors
    ///
    /// Fails if the listener fails.
    pub fn next(&self) -> io::Result<Option<Held>> {
        match self.next_or(None)? {
            Arrival::Call(held) => Ok(Some(held)),
            Arrival::Bell | Arrival::End => Ok(None),
        }
    }

    /// Like `next`, but also returns when `bell` is readable.
    pub(crate) fn next_or(&self, bell: Option<BorrowedFd<'_>>) -> io::Result<Arrival> {
        let listener = self.listener.as_fd();
        loop {
            let mut both =
                [listener, bell.unwrap_or(listener)].map(|it| PollFd::new(it, PollFlags::POLLIN));
            let poll_fds = &mut both[..=usize::from(bell.is_some())];
            match poll(poll_fds, PollTimeout::NONE) {
                Err(Errno::EINTR) => continue,
                polled => polled?,
            };
            if poll_fds.get(1).is_some_and(|bell| bell.any() == Some(true)) {
                return Ok(Arrival::Bell);
            }
            let events = poll_fds[0].revents().unwrap_or(PollFlags::empty());
            if !events.contains(PollFlags::POLLIN) {
                return Ok(Arrival::End);
            }
            match receive(&self.listener) {
                Ok(call) => {
                    let is_native = call.data.arch == ARCHITECTURE;
                    return Ok(Arrival::Call(Held {
                        listener: Arc::clone(&self.listener),
                        id: call.id,
                        thread: call.pid,
                        number: is_native.then_some((call.data.nr.cast_unsigned() & !X32).into()),
                        arguments: call.data.args,
                        is_answered: false,
                        wait: None,
                    }));
                }
                // The calling process was killed in the meantime.
                Err(Errno::ENOENT | Errno::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Held {
    /// Returns the metadata of the file that is being fsynced.
    ///
    /// # Errors
    ///
    /// Fails if the process was killed or may not be inspected. Without `CAP_SYS_PTRACE`, that
    /// includes a process that has changed its user or is not dumpable. In that case, assume that
    /// the fsync may be of any file.
    pub fn file(&self) -> io::Result<Metadata> {
        fs::metadata(self.descriptor_in("fd"))
    }

    /// Returns the ID of the blocked thread.
    #[must_use]
    pub fn thread(&self) -> u32 {
        self.thread
    }

    /// Lets the fsync proceed.
    pub fn go_on(mut self) {
        self.answer(0, 0, CONTINUE);
    }

    /// Makes the fsync fail with `EIO`, like a disk failure.
    pub fn refuse(self) {}

    /// Makes the call return `result` without executing it.
    pub(crate) fn succeed(mut self, result: usize) {
        self.answer(result as i64, 0, 0);
    }

    /// Makes the call fail. A full disk is reported as such, and anything else as a disk failure.
    pub(crate) fn fail(mut self, error: &io::Error) {
        if let Some(code @ (libc::ENOSPC | libc::EDQUOT)) = error.raw_os_error() {
            self.answer(0, -code, 0);
        }
    }

    /// Makes the call fail as on a file system that does not support it.
    pub(crate) fn fail_as_unsupported(mut self) {
        self.answer(0, -libc::EOPNOTSUPP, 0);
    }

    pub(crate) fn call(&self) -> Call {
        match self.number {
            Some(libc::SYS_write | libc::SYS_pwrite64) => {
                Call::Write { length: self.arguments[2] as usize }
            }
            Some(libc::SYS_ftruncate) => Call::Truncate,
            Some(libc::SYS_pwritev2) => Call::DurableWrite,
            Some(libc::SYS_mmap) => Call::Map,
            Some(call) if SET_ATTRIBUTE.contains(&call) => {
                Call::SetAttribute { is_by_path: call != libc::SYS_fsetxattr }
            }
            Some(libc::SYS_msync) => Call::Msync,
            Some(libc::SYS_sync | libc::SYS_syncfs) => Call::Sync,
            number => match OPENS.iter().find(|(call, _)| Some(*call) == number) {
                Some((_, flags)) => Call::Open(*flags),
                None => Call::Fsync,
            },
        }
    }

    pub(crate) fn argument(&self, index: usize) -> u64 {
        self.arguments[index]
    }

    pub(crate) fn descriptor_in(&self, directory: &str) -> String {
        format!("/proc/{}/{directory}/{}", self.thread, self.arguments[0] as c_int)
    }

    /// Like `file`, but returns `None` if the descriptor is not open.
    pub(crate) fn open_file(&self) -> io::Result<Option<Metadata>> {
        match self.file() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            file => file.map(Some),
        }
    }

    /// Returns the name under which the program has opened the call's file.
    pub(crate) fn path(&self) -> Option<std::path::PathBuf> {
        fs::read_link(self.descriptor_in("fd")).ok()
    }

    /// Describes an fsync of `file`.
    pub(crate) fn flush_of(&self, file: &Metadata) -> Flush {
        let path = self.path().filter(|_| file.is_file());
        Flush::File { id: (file.dev(), file.ino()), path }
    }

    /// Describes an `msync`. Returns `None` if it does not wait for the disk, or is not of a file.
    pub(crate) fn mapped_flush(&self) -> Option<Flush> {
        if self.arguments[2] as c_int & libc::MS_SYNC == 0 {
            return None;
        }
        let Ok(maps) = fs::read(format!("/proc/{}/maps", self.thread)) else {
            return Some(Flush::Everything);
        };
        let contains_address = |line: &&str| {
            let mut bounds = line.split(['-', ' ']).map(|it| u64::from_str_radix(it, 16).ok());
            let range = bounds.next().flatten()..bounds.next().flatten();
            range.contains(&Some(self.arguments[0]))
        };
        let maps = String::from_utf8_lossy(&maps);
        let line = maps.lines().find(contains_address)?;
        let path = &line[line.find('/')?..];
        let file = fs::metadata(format!("/proc/{}/root{path}", self.thread));
        Some(file.map_or(Flush::Everything, |file| Flush::File {
            id: (file.dev(), file.ino()),
            path: Some(path.into()),
        }))
    }

    /// Returns whether the call's file was deleted from `path`.
    pub(crate) fn is_deleted_file(&self, path: &Path) -> bool {
        let mut deleted = path.as_os_str().to_owned();
        deleted.push(" (deleted)");
        fs::read_link(self.descriptor_in("fd")).is_ok_and(|link| link == deleted)
    }

    /// Returns the file offset of a write.
    pub(crate) fn offset(&self) -> io::Result<u64> {
        if self.number == Some(libc::SYS_pwrite64) {
            return Ok(self.arguments[3]);
        }
        let info = fs::read_to_string(self.descriptor_in("fdinfo"))?;
        let offset = info.lines().find_map(|line| line.strip_prefix("pos:")?.trim().parse().ok());
        offset.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Reads the data of a write from the program's memory.
    pub(crate) fn read_data(&self, data: &mut [u8]) -> io::Result<()> {
        match self.read_memory(self.arguments[1], data)? == data.len() {
            true => Ok(()),
            false => Err(Errno::EFAULT.into()),
        }
    }

    pub(crate) fn read_memory(&self, address: u64, data: &mut [u8]) -> io::Result<usize> {
        let thread = Pid::from_raw(self.thread.cast_signed());
        let remote = RemoteIoVec { base: address as usize, len: data.len() };
        match process_vm_readv(thread, &mut [IoSliceMut::new(data)], &[remote]) {
            Ok(read) => Ok(read),
            // The kernel was built without this call, or a sandbox hides it.
            Err(Errno::ENOSYS) => Err(Errno::EPERM.into()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether this process may inspect the memory and the files of a blocked write.
    pub(crate) fn is_readable(&self) -> bool {
        let is_denied = |error: io::Error| error.kind() == io::ErrorKind::PermissionDenied;
        !self.read_data(&mut [0]).is_err_and(is_denied) && !self.file().is_err_and(is_denied)
    }

    /// Fails if the call has been abandoned. What was read about its thread may then be stale.
    pub(crate) fn check_is_blocked(&self) -> io::Result<()> {
        let listener = self.listener.as_raw_fd();
        // SAFETY: the ioctl reads one `u64`, and does not retain the pointer.
        let checked = unsafe { libc::ioctl(listener, ID_VALID as _, &raw const self.id) };
        Ok(Errno::result(checked).map(drop)?)
    }

    fn answer(&mut self, val: i64, error: c_int, flags: u32) {
        let sent = send(&self.listener, seccomp_notif_resp { id: self.id, val, error, flags });
        // A process that has exited needs no response. After any other failure, `drop` fails the
        // fsync so that it does not block forever.
        self.is_answered = matches!(sent, Ok(()) | Err(Errno::ENOENT));
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if !self.is_answered {
            self.answer(0, -libc::EIO, 0);
        }
    }
}

/// Installs the filter on this thread and its future descendants. Returns the listener's
/// descriptor.
fn listen(page_sizes: Option<&[u32]>) -> io::Result<OwnedFd> {
    let unusable = |why: Unusable| Err(io::Error::new(io::ErrorKind::Unsupported, why));
    if probe::is_fatal(libc::SYS_seccomp) {
        return unusable(Unusable::Filtered);
    }
    if page_sizes.is_some() && probe::is_fatal(libc::SYS_process_vm_readv) {
        return unusable(Unusable::MemoryFiltered);
    }
    // A filter cannot be removed, so test the kernel on a temporary thread. The kernel checks a
    // response's flags before its ID.
    let trial = thread::Builder::new().spawn(|| -> io::Result<_> {
        Ok(send(&filter(None)?, seccomp_notif_resp { id: 0, val: 0, error: 0, flags: CONTINUE }))
    })?;
    let tried = trial.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    if matches!(tried, Err(Errno::EINVAL)) {
        return unusable(Unusable::OldKernel);
    }
    let listener = filter(page_sizes)?;
    // SAFETY: this request takes an integer. If it fails, the gate is only slower.
    unsafe { libc::ioctl(listener.as_raw_fd(), SET_FLAGS as _, SYNC_WAKE_UP) };
    Ok(listener)
}

fn filter(page_sizes: Option<&[u32]>) -> io::Result<OwnedFd> {
    let mut filter = filter::program(page_sizes);
    let program = sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // The kernel requires this of all users but root. Always setting it makes programs behave the
    // same for every user.
    prctl::set_no_new_privs()?;
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    match install(&program, flags | WAIT_KILLABLE) {
        Err(Errno::EINVAL) => Ok(install(&program, flags)?),
        installed => Ok(installed?),
    }
}

fn install(program: &sock_fprog, flags: c_ulong) -> Result<OwnedFd, Errno> {
    let mode = c_ulong::from(libc::SECCOMP_SET_MODE_FILTER);
    // SAFETY: seccomp(2) copies the filter, which outlives the call and whose length is given in
    // `program`. The only effect on this process is which of this thread's system calls are
    // intercepted.
    let listener = Errno::result(unsafe {
        libc::syscall(libc::SYS_seccomp, mode, flags, std::ptr::from_ref(program))
    })?;
    // SAFETY: with `SECCOMP_FILTER_FLAG_NEW_LISTENER` the result is a new descriptor that has no
    // other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(listener as c_int) })
}

fn receive(listener: &OwnedFd) -> Result<seccomp_notif, Errno> {
    let data = libc::seccomp_data { nr: 0, arch: 0, instruction_pointer: 0, args: [0; 6] };
    let mut call = seccomp_notif { id: 0, pid: 0, flags: 0, data };
    // SAFETY: the ioctl requires a zeroed `seccomp_notif` and fills it in. `call` is one, and is
    // not otherwise borrowed.
    let received = unsafe {
        libc::ioctl(
            listener.as_raw_fd(),
            libc::SECCOMP_IOCTL_NOTIF_RECV,
            std::ptr::from_mut(&mut call),
        )
    };
    Errno::result(received).map(|_| call)
}

fn send(listener: &OwnedFd, mut answer: seccomp_notif_resp) -> Result<(), Errno> {
    // SAFETY: the ioctl reads a `seccomp_notif_resp`, which `answer` is, and does not retain the
    // pointer.
    let sent = unsafe {
        libc::ioctl(
            listener.as_raw_fd(),
            libc::SECCOMP_IOCTL_NOTIF_SEND,
            std::ptr::from_mut(&mut answer),
        )
    };
    Errno::result(sent).map(drop)
}

#[cfg(test)]
mod tests {
    use libc::sock_filter;

    use super::*;
    use crate::filter::{JUMP_IF_EQUAL, LOAD, NUMBER, RETURN};

    /// Sets up a gate on a thread whose filter returns `result` for calls that have the value
    /// `word` at `offset`.
    fn gate_under(offset: u32, word: u32, result: u32) -> Option<Unusable> {
        let run = move || {
            let line = |code, k, jt, jf| sock_filter { code, jt, jf, k };
            let mut filter = [
                line(LOAD, offset, 0, 0),
                line(JUMP_IF_EQUAL, word, 0, 1),
                line(RETURN, result, 0, 0),
                line(RETURN, libc::SECCOMP_RET_ALLOW, 0, 0),
            ];
            let program = sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
            prctl::set_no_new_privs().unwrap();
            let mode = c_ulong::from(libc::SECCOMP_MODE_FILTER);
            // SAFETY: the kernel copies the filter, which outlives the call.
            assert_eq!(unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) }, 0);
            Gate::before_this_thread().unwrap_err().get_ref()?.downcast_ref().copied()
        };
        thread::spawn(run).join().unwrap()
    }

    #[test]
    fn a_kernel_that_cannot_resume_a_sync_is_refused() {
        // The second argument of `ioctl`.
        let (offset, request) = (24, libc::SECCOMP_IOCTL_NOTIF_SEND as u32);
        let invalid = libc::SECCOMP_RET_ERRNO | libc::EINVAL as u32;
        assert_eq!(gate_under(offset, request, invalid), Some(Unusable::OldKernel));
    }

    #[test]
    fn a_filter_that_kills_for_seccomp_is_reported() {
        let call = libc::SYS_seccomp as u32;
        assert_eq!(
            gate_under(NUMBER, call, libc::SECCOMP_RET_KILL_PROCESS),
            Some(Unusable::Filtered)
        );
        assert_eq!(gate_under(NUMBER, call, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32), None);
    }

    #[test]
    fn no_program_behind_a_gate_gains_privileges() {
        assert!(Gate::around(|| prctl::get_no_new_privs().unwrap()).unwrap().1);
    }
}
