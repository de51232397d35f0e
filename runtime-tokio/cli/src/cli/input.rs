//! Command input: arguments, files, and standard input where a file is given as `-`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use quorate_control::protocol::{Blob, Code, Failure};
use quorate_platform::sys;

/// Returns the raw bytes of an argument.
pub(super) fn blob(text: OsString) -> Blob {
    Blob(text.into_vec())
}

/// Returns `value`, or the contents of standard input if `value` is `-`. Fails if standard input
/// exceeds `most` bytes.
pub(super) fn value_or_stdin(value: OsString, most: usize) -> Result<Blob, Failure> {
    if value != "-" {
        return Ok(blob(value));
    }
    let mut bytes = Vec::new();
    let read = sys::stdin().take(most as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|error| Failure::new(Code::Failed, format!("standard input: {error}")))?;
    if bytes.len() > most {
        let message = format!("standard input exceeds the maximum value size of {most} bytes");
        return Err(Failure::new(Code::Usage, message));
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
        return Err(Failure::new(Code::Usage, message));
    }
    Ok((Box::new(file), meta.is_file().then_some(meta.len())))
}

/// Maps `-` to `/dev/stdin`, for code that opens files by path.
pub(super) fn path_of(named: &Path) -> &Path {
    if named == Path::new("-") { Path::new("/dev/stdin") } else { named }
}

/// Reads a file, or standard input for `-`. Fails if it exceeds `most` bytes.
pub(super) fn read(file: &Path, most: u64) -> Result<Vec<u8>, Failure> {
    let mut text = Vec::new();
    let read = open(file)?.0.take(most + 1).read_to_end(&mut text);
    read.map_err(|error| unreadable(file, &error))?;
    if text.len() as u64 > most {
        let message = format!("{}: more than {most} bytes", file.display());
        return Err(Failure::new(Code::Usage, message));
    }
    Ok(text)
}

/// Converts an I/O error on `path` into a failure.
pub(super) fn unreadable(path: &Path, error: &io::Error) -> Failure {
    let code = match error.kind() {
        io::ErrorKind::NotFound => Code::NotFound,
        _ => Code::Storage,
    };
    Failure::new(code, format!("{}: {error}", path.display()))
}

/// Parses a size such as 25GB or 512MiB into bytes.
pub(super) fn parse_size(text: &str) -> Result<u64, String> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let unit_bytes: Option<u64> = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => Some(1),
        "kb" => Some(1_000),
        "mb" => Some(1_000_000),
        "gb" => Some(1_000_000_000),
        "tb" => Some(1_000_000_000_000),
        "kib" => Some(1 << 10),
        "mib" => Some(1 << 20),
        "gib" => Some(1 << 30),
        "tib" => Some(1 << 40),
        _ => None,
    };
    let bytes = number.parse::<u64>().ok().zip(unit_bytes);
    let bytes = bytes.and_then(|(number, unit)| number.checked_mul(unit));
    bytes.filter(|bytes| *bytes <= 1 << 60).ok_or_else(|| {
        format!("invalid size `{text}`: expected a number and a unit, such as 500MB, 25GB or 2TiB")
    })
}
