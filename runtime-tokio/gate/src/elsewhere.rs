//! Where the kernel does not help.

use std::fs::Metadata;
use std::io;

/// Holds nothing here.
#[derive(Debug)]
pub struct Gate(());

/// Is never made here.
#[derive(Debug)]
pub struct Held(());

impl Gate {
    /// Refuses: copies can only follow later.
    ///
    /// # Errors
    /// Always.
    pub fn around<T: Send>(_: impl FnOnce() -> T + Send) -> io::Result<(Gate, T)> {
        let text =
            "a program's syncs can be held back on Linux only: replication is asynchronous here";
        Err(io::Error::new(io::ErrorKind::Unsupported, text))
    }

    /// Refuses, too.
    ///
    /// # Errors
    /// Always.
    pub fn before_this_thread() -> io::Result<Gate> {
        Gate::around(|| ()).map(|(gate, ())| gate)
    }

    /// There is none.
    ///
    /// # Errors
    /// Never.
    pub fn next(&self) -> io::Result<Option<Held>> {
        Ok(None)
    }
}

impl Held {
    /// There is none.
    ///
    /// # Errors
    /// Always.
    pub fn file(&self) -> io::Result<Metadata> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// There is none.
    #[must_use]
    pub fn thread(&self) -> u32 {
        0
    }

    /// Does nothing.
    pub fn go_on(self) {}

    /// Does nothing.
    pub fn refuse(self) {}
}
