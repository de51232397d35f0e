//! Keeps commands from writing to the files of a data directory, whichever node it belongs to.

use std::path::Path;

use quorate_control::protocol::Failure;

pub(super) use quorate_platform::own_files::check;

/// Like [`check`], with the error as a command's failure.
pub(super) fn refuse(path: &Path) -> Result<(), Failure> {
    check(path)
        .map_err(|error| Failure::refused(format!("cannot write {}: {error}", path.display())))
}
