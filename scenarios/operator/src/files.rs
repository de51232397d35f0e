//! Makes a kill real for files. A killed process's destructors still run, so its writes must fail,
//! and its file locks must be released even if it has leaked their descriptors.
#![expect(unsafe_code, reason = "replaces functions of the C library")]

use std::ffi::{c_char, c_int, c_long, c_void};
use std::sync::Mutex;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{self, syscall};
use tokio::os::Process;

/// For each descriptor, the number of its latest lock.
static LOCKS: Mutex<Vec<u64>> = Mutex::new(Vec::new());

fn unless_killed(call: impl FnOnce() -> c_long) -> c_long {
    if Process::try_current().is_some_and(|process| process.code().is_some()) {
        Errno::EIO.set();
        return -1;
    }
    call()
}

// SAFETY, for all four: each passes its arguments on to the system call that the C library would make.

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(
    fd: c_int,
    bytes: *const c_void,
    length: usize,
    offset: i64,
) -> isize {
    unless_killed(|| unsafe { syscall(libc::SYS_pwrite64, fd, bytes, length, offset) }) as isize
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ftruncate64(fd: c_int, length: i64) -> c_int {
    unless_killed(|| unsafe { syscall(libc::SYS_ftruncate, fd, length) }) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn unlink(path: *const c_char) -> c_int {
    unless_killed(|| unsafe { syscall(libc::SYS_unlinkat, libc::AT_FDCWD, path, 0) }) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn flock(fd: c_int, operation: c_int) -> c_int {
    let result = unsafe { syscall(libc::SYS_flock, fd, operation) } as c_int;
    if let Some(process) =
        Process::try_current().filter(|_| result == 0 && operation != libc::LOCK_UN)
    {
        let number = move |increment: u64| {
            let mut locks = LOCKS.lock().expect("nothing panics under this lock");
            let length = locks.len().max(fd as usize + 1);
            locks.resize(length, 0);
            locks[fd as usize] += increment;
            locks[fd as usize]
        };
        let ours = number(1);
        Process::start("kernel", [0; 4].into(), async move {
            process.wait().await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            if number(0) == ours {
                unsafe { syscall(libc::SYS_flock, fd, libc::LOCK_UN) };
            }
            0
        });
    }
    result
}
