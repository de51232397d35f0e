//! Command input: arguments, files, and standard input where a file is given as `-`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_control::protocol::{Blob, Code, Failure};
use quorate_platform::sys;
use tracing::warn;

/// Returns the raw bytes of an argument.
pub(super) fn blob(text: OsString) -> Blob {
    Blob(text.into_vec())
}

/// Returns `value`, or the contents of standard input if `value` is `-`. Fails if standard input
/// exceeds `max_bytes` bytes.
pub(super) fn value_or_stdin(value: OsString, max_bytes: usize) -> Result<Blob, Failure> {
    if value != "-" {
        return Ok(blob(value));
    }
    let mut bytes = Vec::new();
    let read = sys::stdin().take(max_bytes as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|error| Failure::failed(format!("standard input: {error}")))?;
    if bytes.len() > max_bytes {
        let message = format!("standard input exceeds the maximum value size of {max_bytes} bytes");
        return Err(Failure::usage(message));
    }
    Ok(Blob(bytes))
}

/// Opens a file, or standard input for `-`. Also returns the length of a regular file.
pub(super) fn open(path: &Path) -> Result<(Box<dyn Read + Send>, Option<u64>), Failure> {
    if path == Path::new("-") {
        return Ok((Box::new(sys::stdin()), None));
    }
    let unreadable = |error| unreadable(path, &error);
    let file = File::open(path).map_err(unreadable)?;
    let meta = file.metadata().map_err(unreadable)?;
    if meta.is_dir() {
        let message = format!("{} is a directory, not a file", path.display());
        return Err(Failure::usage(message));
    }
    Ok((Box::new(file), meta.is_file().then_some(meta.len())))
}

/// Maps `-` to `/dev/stdin`, for code that opens files by path.
pub(super) fn path_of(named: &Path) -> &Path {
    if named == Path::new("-") { Path::new("/dev/stdin") } else { named }
}

/// Reads a file, or standard input for `-`. Fails if it exceeds `max_bytes` bytes.
pub(super) fn read(file: &Path, max_bytes: u64) -> Result<Vec<u8>, Failure> {
    let mut text = Vec::new();
    let read = open(file)?.0.take(max_bytes + 1).read_to_end(&mut text);
    read.map_err(|error| unreadable(file, &error))?;
    if text.len() as u64 > max_bytes {
        let message = format!("{}: more than {max_bytes} bytes", file.display());
        return Err(Failure::usage(message));
    }
    Ok(text)
}

/// Like [`read`], for a secret. Warns if all users of this machine can read the file.
pub(super) fn read_secret(file: &Path, max_bytes: u64) -> Result<Vec<u8>, Failure> {
    let allows = |path: &Path, bit: u32| path.metadata().is_ok_and(|it| it.mode() & bit != 0);
    let is_exposed = |real: PathBuf| {
        real.is_file()
            && allows(&real, 0o004)
            && real.ancestors().skip(1).all(|it| allows(it, 0o001))
    };
    if file.canonicalize().is_ok_and(is_exposed) {
        warn!(file = %file.display(), "every user of this machine can read this secret: run `chmod o-r` on it");
    }
    read(file, max_bytes)
}

/// Converts an I/O error on `path` into a failure.
pub(super) fn unreadable(path: &Path, error: &io::Error) -> Failure {
    let code = match error.kind() {
        io::ErrorKind::NotFound => Code::NotFound,
        _ => Code::Storage,
    };
    Failure::new(code, format!("{}: {error}", path.display()))
}
