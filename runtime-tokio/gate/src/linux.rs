//! Linux's side: a filter, and the calls that the compiler cannot check.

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

/// The architecture whose numbers the filter compares, as `linux/audit.h` names it.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: u32 = 0xc000_00b7;
/// The same for 32-bit programs, and their `fsync` and `fdatasync`, which i386 and Arm number alike.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE_32: u32 = 0x4000_0003;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE_32: u32 = 0x4000_0028;
const SYNCS_32: [u32; 2] = [118, 148];
/// The bit by which the x32 ABI's calls differ from those of x86-64.
const X32: u32 = 0x4000_0000;

/// Instructions of a filter: load a word of the call, mask it, compare it with a constant, return.
const LOAD: u16 = 0x20;
const AND: u16 = 0x54;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;
/// Where the call has its number and its architecture.
const NUMBER: u32 = 0;
const KIND: u32 = 4;

/// A sync that was taken up is not interrupted by signals, which databases would take for a failed disk. Since Linux 5.19.
const WAIT_KILLABLE: c_ulong = libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
/// The answer that lets a call happen. Since Linux 5.5.
const CONTINUE: u32 = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;

/// What holds back the syncs of all processes that were started behind it.
#[derive(Debug)]
pub struct Gate {
    listener: Arc<OwnedFd>,
}

/// A process that waits in a sync. If this is dropped the sync fails, so that nothing is acknowledged by oversight.
#[derive(Debug)]
pub struct Held {
    listener: Arc<OwnedFd>,
    id: u64,
    thread: u32,
    descriptor: u64,
    is_answered: bool,
}

impl Gate {
    /// Runs `start` in a thread of its own. All processes that it starts are behind the gate, and so is that thread: it must not
    /// sync anything itself.
    ///
    /// # Errors
    /// If the kernel does not allow it.
    pub fn around<T: Send>(start: impl FnOnce() -> T + Send) -> io::Result<(Gate, T)> {
        thread::scope(|scope| {
            let behind = scope.spawn(|| -> io::Result<(Gate, T)> {
                let gate = Gate { listener: Arc::new(listen()?) };
                Ok((gate, start()))
            });
            behind.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Has this very thread be behind the gate, and with it all threads and processes that it starts from now on. None of its
    /// own threads may sync anything then. For a process that is there for one program alone.
    ///
    /// # Errors
    /// If the kernel does not allow it.
    pub fn before_this_thread() -> io::Result<Gate> {
        Ok(Gate { listener: Arc::new(listen()?) })
    }

    /// Waits for the next sync; `None` once every process behind the gate has ended.
    ///
    /// # Errors
    /// If the listener fails.
    pub fn next(&self) -> io::Result<Option<Held>> {
        loop {
            let mut asked = [PollFd::new(self.listener.as_fd(), PollFlags::POLLIN)];
            match poll(&mut asked, PollTimeout::NONE) {
                Err(Errno::EINTR) => continue,
                polled => polled?,
            };
            let events = asked[0].revents().unwrap_or(PollFlags::empty());
            if !events.contains(PollFlags::POLLIN) {
                return Ok(None);
            }
            match receive(&self.listener) {
                Ok(call) => {
                    let listener = Arc::clone(&self.listener);
                    let (id, thread, descriptor) = (call.id, call.pid, call.data.args[0]);
                    return Ok(Some(Held { listener, id, thread, descriptor, is_answered: false }));
                }
                // Whoever asked was killed meanwhile.
                Err(Errno::ENOENT | Errno::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Held {
    /// The file that is being synced.
    ///
    /// # Errors
    /// If the process was killed, or may not be inspected: without `CAP_SYS_PTRACE`, one that has changed its user or is not
    /// dumpable. Treat the sync as one of any file then.
    pub fn file(&self) -> io::Result<Metadata> {
        fs::metadata(format!("/proc/{}/fd/{}", self.thread, self.descriptor as c_int))
    }

    /// The id of the thread that waits.
    #[must_use]
    pub fn thread(&self) -> u32 {
        self.thread
    }

    /// Lets the sync happen.
    pub fn go_on(mut self) {
        self.answer(0, CONTINUE);
    }

    /// Has it fail, as if the disk had.
    pub fn refuse(self) {}

    fn answer(&mut self, error: c_int, flags: u32) {
        let sent = send(&self.listener, seccomp_notif_resp { id: self.id, val: 0, error, flags });
        // A process that is gone needs no answer. After any other failure the sync is refused, so that it does not wait for ever.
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

/// Gives this thread, and all that it starts, the filter. The answer is where its calls are told.
fn listen() -> io::Result<OwnedFd> {
    let unusable = |why: Unusable| Err(io::Error::new(io::ErrorKind::Unsupported, why));
    if probe::is_fatal(libc::SYS_seccomp) {
        return unusable(Unusable::Filtered);
    }
    // A filter cannot be removed, so the kernel is tried on a thread that ends. It checks an answer's flags before its id.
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
    // The kernel demands this of all but root. Programs behave alike whoever runs them.
    prctl::set_no_new_privs()?;
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    match install(&program, flags | WAIT_KILLABLE) {
        Err(Errno::EINVAL) => Ok(install(&program, flags)?),
        installed => Ok(installed?),
    }
}

fn install(program: &sock_fprog, flags: c_ulong) -> Result<OwnedFd, Errno> {
    let mode = c_ulong::from(libc::SECCOMP_SET_MODE_FILTER);
    // SAFETY: seccomp(2) reads the filter, whose length `program` has and which outlives the call, and keeps a copy. It changes
    // nothing of this process but which calls of this thread are told.
    let listener = Errno::result(unsafe {
        libc::syscall(libc::SYS_seccomp, mode, flags, std::ptr::from_ref(program))
    })?;
    // SAFETY: with `SECCOMP_FILTER_FLAG_NEW_LISTENER` the answer is a new descriptor, which nobody else knows.
    Ok(unsafe { OwnedFd::from_raw_fd(listener as c_int) })
}

fn receive(listener: &OwnedFd) -> Result<seccomp_notif, Errno> {
    let data = libc::seccomp_data { nr: 0, arch: 0, instruction_pointer: 0, args: [0; 6] };
    let mut call = seccomp_notif { id: 0, pid: 0, flags: 0, data };
    // SAFETY: the kernel wants this structure, zeroed, and fills it in; `call` is one and is borrowed for nothing else.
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
    // SAFETY: the kernel reads this structure, which `answer` is, and keeps nothing of it.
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

    /// Sets up a gate on a thread for which calls with this word at this offset have this result.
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
