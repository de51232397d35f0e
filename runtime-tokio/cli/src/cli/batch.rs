//! `quorate batch`: several changes to a store, made atomically.

use std::path::Path;

use quorate_control::protocol::{BatchChange, Blob, Failure, Request};

use super::input;
use super::quoting::split;

/// Maximum size of the changes on standard input, in bytes.
const MAX_INPUT_BYTES: u64 = 8 << 20;

/// Returns the request for these changes. A single `-` reads them from standard input.
pub(super) fn request(mut lines: Vec<String>) -> Result<Request, Failure> {
    if lines == ["-"] {
        let text = String::from_utf8(input::read(Path::new("-"), MAX_INPUT_BYTES)?);
        let text = text.map_err(|_| Failure::usage("standard input is not UTF-8"))?;
        lines = text.trim_start_matches('\u{feff}').lines().map(str::to_owned).collect();
    }
    let parse = |(line, number): (&String, usize)| {
        parse(line)
            .map_err(|why| Failure::usage(format!("change {number}: {why}; nothing was written")))
    };
    let lines = lines.iter().zip(1..).filter(|(line, _)| !line.trim().is_empty());
    Ok(Request::Batch { changes: lines.map(parse).collect::<Result<_, _>>()? })
}

fn parse(line: &str) -> Result<BatchChange, Failure> {
    if line.trim_start().starts_with('{') {
        return serde_json::from_str(line).map_err(|error| Failure::usage(error.to_string()));
    }
    let words = split(line)?;
    let blob = |word: &str| Blob::from(word.as_bytes());
    Ok(match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["put", key, value] => BatchChange::Put { key: blob(key), value: blob(value) },
        ["delete", key] => BatchChange::Delete { key: blob(key) },
        ["counter", "add", key, delta] => {
            let delta = delta
                .parse()
                .map_err(|_| Failure::usage(format!("`{delta}` is not a whole number")))?;
            BatchChange::CounterAdd { key: blob(key), delta }
        }
        ["set", "add", key, member] => BatchChange::SetAdd { key: blob(key), member: blob(member) },
        ["set", "remove", key, member] => {
            BatchChange::SetRemove { key: blob(key), member: blob(member) }
        }
        _ => {
            return Err(Failure::usage(
                "expected `put KEY VALUE`, `delete KEY`, `counter add KEY N`, `set add KEY \
                        MEMBER` or `set remove KEY MEMBER`, quoted as one argument",
            ));
        }
    })
}
