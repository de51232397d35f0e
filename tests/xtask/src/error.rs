//! Why a command or a suite did not succeed.

use std::{fmt, io};

pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

#[derive(Debug)]
pub(crate) enum Error {
    /// The command line is wrong.
    Usage(String),
    /// This machine lacks something that the suite needs.
    Unavailable(String),
    /// A check did not hold.
    Failed(String),
    Command(xshell::Error),
    Io(io::Error),
}

pub(crate) fn ensure(holds: bool, otherwise: impl Into<String>) -> Result {
    if holds { Ok(()) } else { Err(Error::Failed(otherwise.into())) }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Usage(text) | Error::Unavailable(text) | Error::Failed(text) => text.fmt(f),
            Error::Command(error) => error.fmt(f),
            Error::Io(error) => error.fmt(f),
        }
    }
}

impl From<xshell::Error> for Error {
    fn from(error: xshell::Error) -> Error {
        Error::Command(error)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Io(error)
    }
}

impl From<lexopt::Error> for Error {
    fn from(error: lexopt::Error) -> Error {
        Error::Usage(error.to_string())
    }
}
