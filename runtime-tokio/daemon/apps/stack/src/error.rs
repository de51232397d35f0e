//! The reasons why a project cannot be read or used.

use std::io;
use std::path::{Path, PathBuf};

use quorate_apps::stack::plan::Question;

/// A project that cannot be read or used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// This machine has no usable Compose.
    #[error(
        "Docker Compose 2 or later is not installed: install the package `docker-compose-plugin` or \
         `docker-compose-v2`, or put its binary on the PATH as `docker-compose`"
    )]
    NoCompose,
    /// Compose has refused the project, with this message.
    #[error("Compose cannot use the project: {0}")]
    Refused(String),
    /// An action on a file has failed.
    #[error("cannot {0} {1}: {2}")]
    Io(&'static str, PathBuf, io::Error),
    /// A setting is wrong, for this reason.
    #[error("{0}")]
    Setting(String),
    /// Only the user can decide these.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Questions(Vec<Question>),
    /// A value in this line of this file has a `$` that begins the name of no variable.
    #[error(
        "{0}, line {1}: Compose would cut the value at its `$`, because no variable has that name: put the value \
         in single quotes"
    )]
    Dollar(String, usize),
    /// The project does not fit in a secret of this many bytes.
    #[error(
        "the project and its `secrets` have more than {0} bytes when compressed: move large values into \
         files that the services mount"
    )]
    TooLarge(usize),
    /// A stored project cannot be decoded.
    #[error("its Compose project is damaged, or from a later version: deploy the file again")]
    Unreadable,
}

impl From<Question> for Error {
    fn from(question: Question) -> Error {
        Error::Questions(vec![question])
    }
}

/// Returns the function that describes a failure to do `action` to `path`.
pub(crate) fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error + use<> {
    let path = path.to_owned();
    move |error| Error::Io(action, path, error)
}
