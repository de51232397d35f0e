//! The Linux implementation: the seccomp filter, and the unsafe system calls.

use std::fs::{self, Metadata};
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::sync::Arc;
use std::thread;

use nix::errno::Errno;
use nix::libc::{self, c_int, c_ulong, seccomp_notif, seccomp_notif_resp, sock_filter, sock_fprog};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;

use crate::{Unusable, probe};

/// The architecture whose system call numbers the filter compares, as defined in `linux/audit.h`.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: u32 = 0xc000_00b7;
/// The architecture of 32-bit programs. `SYNCS_32` has their `fsync` and `fdatasync` numbers, which
/// are the same on i386 and Arm.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE_32: u32 = 0x4000_0003;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE_32: u32 = 0x4000_0028;
const SYNCS_32: [u32; 2] = [118, 148];
/// The bit that distinguishes the x32 ABI's system calls from those of x86-64.
const X32: u32 = 0x4000_0000;

/// BPF instructions: load a 32-bit field of the call, mask it, compare it with a constant, return.
const LOAD: u16 = 0x20;
const AND: u16 = 0x54;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;
/// Offsets of the system call number and the architecture in `seccomp_data`.
const NUMBER: u32 = 0;
const KIND: u32 = 4;

/// With this flag, signals do not interrupt an fsync that the listener has received. Databases
/// would treat an interruption as a disk failure. Requires Linux 5.19.
const WAIT_KILLABLE: c_ulong = libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
/// The response flag that lets a system call proceed. Requires Linux 5.5.
const CONTINUE: u32 = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;

/// A commit gate, which blocks the fsyncs of all processes that were started behind it.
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
    descriptor: u64,
    is_answered: bool,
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
                let gate = Gate { listener: Arc::new(listen()?) };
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
        Ok(Gate { listener: Arc::new(listen()?) })
    }

    /// Waits for the next fsync. Returns `None` once every process behind the gate has exited.
    ///
    /// # Errors
    ///
    /// Fails if the listener fails.
    pub fn next(&self) -> io::Result<Option<Held>> {
        loop {
            let mut poll_fds = [PollFd::new(self.listener.as_fd(), PollFlags::POLLIN)];
            match poll(&mut poll_fds, PollTimeout::NONE) {
                Err(Errno::EINTR) => continue,
                polled => polled?,
            };
            let events = poll_fds[0].revents().unwrap_or(PollFlags::empty());
            if !events.contains(PollFlags::POLLIN) {
                return Ok(None);
            }
            match receive(&self.listener) {
                Ok(call) => {
                    let listener = Arc::clone(&self.listener);
                    let (id, thread, descriptor) = (call.id, call.pid, call.data.args[0]);
                    return Ok(Some(Held { listener, id, thread, descriptor, is_answered: false }));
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
        fs::metadata(format!("/proc/{}/fd/{}", self.thread, self.descriptor as c_int))
    }

    /// Returns the ID of the blocked thread.
    #[must_use]
    pub fn thread(&self) -> u32 {
        self.thread
    }

    /// Lets the fsync proceed.
    pub fn go_on(mut self) {
        self.answer(0, CONTINUE);
    }

    /// Makes the fsync fail with `EIO`, like a disk failure.
    pub fn refuse(self) {}

    fn answer(&mut self, error: c_int, flags: u32) {
        let sent = send(&self.listener, seccomp_notif_resp { id: self.id, val: 0, error, flags });
        // A process that has exited needs no response. After any other failure, `drop` fails the
        // fsync so that it does not block forever.
        self.is_answered = matches!(sent, Ok(()) | Err(Errno::ENOENT));
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if !self.is_answered {
            self.answer(-libc::EIO, 0);
        }
    }
}

/// Installs the filter on this thread and its future descendants. Returns the listener's
/// descriptor.
fn listen() -> io::Result<OwnedFd> {
    let unusable = |why: Unusable| Err(io::Error::new(io::ErrorKind::Unsupported, why));
    if probe::is_fatal(libc::SYS_seccomp) {
        return unusable(Unusable::Filtered);
    }
    // A filter cannot be removed, so test the kernel on a temporary thread. The kernel checks a
    // response's flags before its ID.
    let trial = thread::Builder::new().spawn(|| -> io::Result<_> {
        Ok(send(&filter()?, seccomp_notif_resp { id: 0, val: 0, error: 0, flags: CONTINUE }))
    })?;
    match trial.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))? {
        Err(Errno::EINVAL) => unusable(Unusable::OldKernel),
        _ => filter(),
    }
}

fn filter() -> io::Result<OwnedFd> {
    let line = |code, k, jt, jf| sock_filter { code, jt, jf, k };
    let mut filter = [
        line(LOAD, KIND, 0, 0),
        line(JUMP_IF_EQUAL, ARCHITECTURE, 0, 4),
        line(LOAD, NUMBER, 0, 0),
        line(AND, !X32, 0, 0),
        line(JUMP_IF_EQUAL, libc::SYS_fsync as u32, 6, 0),
        line(JUMP_IF_EQUAL, libc::SYS_fdatasync as u32, 5, 4),
        line(JUMP_IF_EQUAL, ARCHITECTURE_32, 0, 3),
        line(LOAD, NUMBER, 0, 0),
        line(JUMP_IF_EQUAL, SYNCS_32[0], 2, 0),
        line(JUMP_IF_EQUAL, SYNCS_32[1], 1, 0),
        line(RETURN, libc::SECCOMP_RET_ALLOW, 0, 0),
        line(RETURN, libc::SECCOMP_RET_USER_NOTIF, 0, 0),
    ];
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
    use super::*;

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
