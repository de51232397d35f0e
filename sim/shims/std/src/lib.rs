//! The threads, channels and standard streams of a simulated process.
//!
//! Under `cfg(madsim)`, `quorate_platform::sys` re-exports these in place of the real ones.
#![cfg(madsim)]
#![forbid(unsafe_code)]

mod stdio;

use std::cell::RefCell;
use std::io;
pub use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

pub use quorate_madsim_tokio::os::{host_name, now};
use quorate_madsim_tokio::sync::mpsc;
pub use quorate_madsim_tokio::sync::mpsc::UnboundedSender as Sender;
use quorate_madsim_tokio::task::spawn_blocking;
use quorate_madsim_tokio::thread::block_on;
use quorate_madsim_tokio::time::timeout;

pub use stdio::{IsTerminal, Stderr, Stdin, Stdout, stderr, stdin, stdout};

/// Runs `work` as a coroutine of the simulated process.
pub fn spawn_thread(_name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    spawn_blocking(work);
    Ok(())
}

/// Ends the simulated process. The calling task cannot continue, so it fails the run.
pub fn exit(code: i32) -> ! {
    panic!("a simulated process called `exit({code})`")
}

#[derive(Debug)]
pub struct Receiver<T>(RefCell<mpsc::UnboundedReceiver<T>>);

pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (sender, Receiver(RefCell::new(receiver)))
}

impl<T> Receiver<T> {
    pub fn recv_timeout(&self, limit: Duration) -> Result<T, RecvTimeoutError> {
        let received = block_on(timeout(limit, self.0.borrow_mut().recv()));
        received.or(Err(RecvTimeoutError::Timeout))?.ok_or(RecvTimeoutError::Disconnected)
    }

    pub fn try_iter(&self) -> impl Iterator<Item = T> {
        std::iter::from_fn(|| self.0.borrow_mut().try_recv().ok())
    }
}
