//! The calls into the standard library that the simulated operator replaces: the standard streams,
//! exiting, the wall clock, the host name, and threads with their channels.
//!
//! A call through this module is simulated under `cfg(madsim)`. A call through `std` is always
//! real, so it suits only files, and code that the simulation does not run, such as the watchdog.

#[cfg(madsim)]
pub use quorate_madsim_std::*;
#[cfg(not(madsim))]
pub use real::*;

#[cfg(not(madsim))]
mod real {
    use std::io;
    pub use std::io::{IsTerminal, Stderr, Stdin, Stdout};
    pub use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

    // Functions, not re-exports, so that clippy can ban the originals where they would escape the
    // simulation.

    /// Returns the standard input.
    #[must_use]
    pub fn stdin() -> Stdin {
        io::stdin()
    }

    /// Returns the standard output.
    #[must_use]
    pub fn stdout() -> Stdout {
        io::stdout()
    }

    /// Returns the standard error.
    #[must_use]
    pub fn stderr() -> Stderr {
        io::stderr()
    }

    /// Reads the wall clock.
    #[must_use]
    pub fn now() -> std::time::SystemTime {
        std::time::SystemTime::now()
    }

    pub(crate) fn host_name() -> Option<String> {
        nix::unistd::gethostname().ok()?.into_string().ok()
    }

    /// Ends the process at once.
    pub fn exit(code: i32) -> ! {
        std::process::exit(code)
    }

    /// Runs `work` on a new, detached thread.
    ///
    /// # Errors
    ///
    /// If the system cannot create another thread.
    pub fn spawn_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        std::thread::Builder::new().name(name.to_owned()).spawn(work).map(drop)
    }
}
