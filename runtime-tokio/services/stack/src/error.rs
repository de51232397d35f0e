//! The reasons why a project cannot be read or used.

use std::io;
use std::path::{Path, PathBuf};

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
    /// The web service is not obvious. These describe the choices, the likely ones first.
    #[error(
        "name the service and the container's port that the ingress is to serve, with `--web SERVICE:PORT`. \
         The services are: {}",
        .0.join(", ")
    )]
    WhichWeb(Vec<String>),
    /// These variables have no value.
    #[error(
        "the file uses `{}` without a value, which the running version did not: set it in `.env` or in \
         the environment, to an empty value if that is intended",
        .0.join("`, `")
    )]
    Unset(Vec<String>),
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

/// Returns the function that describes a failure to do `action` to `path`.
pub(crate) fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error + use<> {
    let path = path.to_owned();
    move |error| Error::Io(action, path, error)
}
