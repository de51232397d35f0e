//! A stub for systems without Linux's `ptrace`.

use std::io;

/// Restarts fsyncs that a signal interrupts. It cannot be created on this platform.
#[derive(Debug)]
pub struct Restarter(());

impl Restarter {
    /// Fails, because the gate is not supported on this platform.
    ///
    /// # Errors
    ///
    /// Always.
    pub fn new() -> io::Result<Restarter> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Fails, because the gate is not supported on this platform.
    ///
    /// # Errors
    ///
    /// Always.
    pub fn cover(&self, _thread: u32) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
