//! Stubs for platforms on which the commit gate is not supported.

use std::fs::Metadata;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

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

/// The databases for a [`CommitGate`].
#[derive(Debug)]
pub struct Databases(());

impl Databases {
    /// Does nothing.
    ///
    /// # Errors
    ///
    /// Never.
    pub fn open(_: &[PathBuf]) -> io::Result<Databases> {
        Ok(Databases(()))
    }
}

/// A gate for SQLite's commits. It cannot be created on this platform.
#[derive(Debug)]
pub struct CommitGate(());

impl CommitGate {
    /// Fails, because the gate is not supported on this platform.
    ///
    /// # Errors
    ///
    /// Always.
    pub fn receive(_: &UnixStream, databases: Databases) -> io::Result<CommitGate> {
        CommitGate::before_this_thread(databases)
    }

    /// Fails, because the gate is not supported on this platform.
    ///
    /// # Errors
    ///
    /// Always.
    pub fn before_this_thread(_: Databases) -> io::Result<CommitGate> {
        Gate::before_this_thread().map(|_| CommitGate(()))
    }

    /// Fails, because the gate is not supported on this platform.
    ///
    /// # Errors
    ///
    /// Always.
    pub fn around<T: Send>(
        _: Databases,
        start: impl FnOnce() -> T + Send,
    ) -> io::Result<(CommitGate, T)> {
        Gate::around(start).map(|(_, started)| (CommitGate(()), started))
    }

    /// Does nothing.
    pub fn set_barrier(&mut self, _: impl Fn() -> io::Result<()> + Send + Sync + 'static) {}

    /// Does nothing.
    pub fn count_waits(&mut self, _: crate::Waits) {}

    /// Returns `None`, because no commit is ever blocked on this platform.
    ///
    /// # Errors
    ///
    /// Never.
    #[expect(clippy::should_implement_trait, reason = "named like `Gate::next`")]
    pub fn next(&mut self) -> io::Result<Option<Commit>> {
        Ok(None)
    }
}

/// A blocked commit. It is never created on this platform.
#[derive(Debug)]
pub struct Commit(());

impl Commit {
    /// Returns `None`.
    #[must_use]
    pub fn database(&self) -> Option<usize> {
        None
    }

    /// Returns `None`.
    #[must_use]
    pub fn flush(&self) -> Option<&crate::Flush> {
        None
    }

    /// Returns 0.
    #[must_use]
    pub fn thread(&self) -> u32 {
        0
    }

    /// Does nothing.
    pub fn go_on(self) {}

    /// Does nothing.
    pub fn refuse(self) {}

    /// Does nothing.
    pub fn refuse_as_unsupported(self) {}
}

/// Fails, because the gate is not supported on this platform.
///
/// # Errors
///
/// Always.
pub fn enter(_: &UnixStream) -> io::Result<()> {
    Gate::before_this_thread().map(drop)
}

/// Fails, because the gate is not supported on this platform.
///
/// # Errors
///
/// Always.
pub fn inspect_peer(_: &UnixStream) -> io::Result<(u32, u32)> {
    Err(io::ErrorKind::Unsupported.into())
}
