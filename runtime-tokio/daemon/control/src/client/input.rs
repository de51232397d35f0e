//! Command input: arguments, files, and standard input where a file is given as `-`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::date;
use crate::protocol::{Blob, Code, Failure};
use quorate_platform::sys;
use quorate_units::{ParseError, parse_millis_or_seconds};
use tracing::warn;

/// Maximum size of a file that [`read_text`] reads, in bytes.
pub const MAX_TEXT_BYTES: usize = 1 << 20;

/// Returns the raw bytes of an argument.
pub fn blob(text: OsString) -> Blob {
    Blob(text.into_vec())
}

/// Parses a duration that has a unit and is not zero, into milliseconds.
pub fn parse_millis(text: &str) -> Result<u64, String> {
    let duration = quorate_runtime_tokio::rollout::settings::parse_duration(text)?;
    Ok(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

/// Parses a duration, which may be zero. A bare number means seconds.
pub fn duration(text: &str) -> Result<Duration, ParseError> {
    parse_millis_or_seconds(text).map(Duration::from_millis)
}

/// Parses a time in UTC, or an age such as 2h, into Unix milliseconds.
pub fn parse_point_in_time(text: &str) -> Result<u64, date::TimeError> {
    date::parse(text, date::now_ms())
}

/// Returns `value`, or the contents of standard input if `value` is `-`. Fails if standard input
/// exceeds `max_bytes` bytes.
pub fn value_or_stdin(value: OsString, max_bytes: usize) -> Result<Blob, Failure> {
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
pub fn open(path: &Path) -> Result<(Box<dyn Read + Send>, Option<u64>), Failure> {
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
pub fn path_of(named: &Path) -> &Path {
    if named == Path::new("-") { Path::new("/dev/stdin") } else { named }
}

/// Reads a file, or standard input for `-`. Fails if it exceeds `max_bytes` bytes.
pub fn read(file: &Path, max_bytes: u64) -> Result<Vec<u8>, Failure> {
    let mut text = Vec::new();
    let read = open(file)?.0.take(max_bytes + 1).read_to_end(&mut text);
    read.map_err(|error| unreadable(file, &error))?;
    if text.len() as u64 > max_bytes {
        let message = format!("{}: more than {max_bytes} bytes", file.display());
        return Err(Failure::usage(message));
    }
    Ok(text)
}

/// Reads a text file as editors and shells save it.
pub fn read_text(file: &Path) -> Result<String, Failure> {
    decode(&read(file, MAX_TEXT_BYTES as u64)?).ok_or_else(|| {
        Failure::usage(format!(
            "{}: this is not UTF-8 text: save the file as UTF-8",
            file.display()
        ))
    })
}

/// Returns the text without a byte order mark, and with `\n` as the line ending.
fn decode(bytes: &[u8]) -> Option<String> {
    // Windows PowerShell redirects output as UTF-16.
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => String::from_utf16le(rest).ok()?,
        [0xfe, 0xff, rest @ ..] => String::from_utf16be(rest).ok()?,
        _ => str::from_utf8(bytes).ok()?.to_owned(),
    };
    // A parser may take a zero byte for the end of the file.
    (!text.contains('\0'))
        .then(|| text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

/// Like [`read`], for a secret. Warns if all users of this machine can read the file.
pub fn read_secret(file: &Path, max_bytes: u64) -> Result<Vec<u8>, Failure> {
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
pub fn unreadable(path: &Path, error: &io::Error) -> Failure {
    let code = match error.kind() {
        io::ErrorKind::NotFound => Code::NotFound,
        _ => Code::Storage,
    };
    Failure::new(code, format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_and_line_endings_are_removed() {
        for bytes in [&b"\xef\xbb\xbfa\r\nb"[..], b"\xff\xfea\0\r\0\n\0b\0", b"a\rb"] {
            assert_eq!(decode(bytes).as_deref(), Some("a\nb"));
        }
        for bytes in [b"a\n\xe9", b"a\n\0"] {
            assert_eq!(decode(bytes), None);
        }
    }
}
