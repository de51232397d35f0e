//! Stubs for platforms on which the commit gate is not supported.

use std::fs::Metadata;
use std::io;

/// A commit gate. It cannot be created on this platform.
#[derive(Debug)]
pub struct Gate(());

/// A blocked fsync. It is never created on this platform.
#[derive(Debug)]
pub struct Held(());

impl Gate {
    /// Fails, because replication can only be asynchronous on this platform.
    ///
    /// # Errors
    ///
    /// Always.
    pub fn around<T: Send>(_: impl FnOnce() -> T + Send) -> io::Result<(Gate, T)> {
        let text = "a program's fsyncs can be intercepted only on Linux: replication is asynchronous on this system";
        Err(io::Error::new(io::ErrorKind::Unsupported, text))
    }

    /// Fails, because the gate is not supported on this platform.
    ///
    /// # Errors
    ///
    /// Always.
    pub fn before_this_thread() -> io::Result<Gate> {
        Gate::around(|| ()).map(|(gate, ())| gate)
    }

    /// Returns `None`, because no fsync is ever blocked on this platform.
    ///
    /// # Errors
    ///
    /// Never.
    pub fn next(&self) -> io::Result<Option<Held>> {
        Ok(None)
    }
}

impl Held {
    /// Fails, because the gate is not supported on this platform.
    ///
    /// # Errors
    ///
    /// Always.
    pub fn file(&self) -> io::Result<Metadata> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns 0, because no thread is ever blocked on this platform.
    #[must_use]
    pub fn thread(&self) -> u32 {
        0
    }

    /// Does nothing.
    pub fn go_on(self) {}

    /// Does nothing.
    pub fn refuse(self) {}
}
