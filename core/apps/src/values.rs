//! Validated types that are written as strings: names, labels, durations, modes and readiness
//! checks.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;
use core::str::FromStr;

use quorate_machine::NodeId;
use quorate_units::{format_millis_exact, parse_millis};
use serde::{Deserialize, Serialize};

pub(crate) mod secret_name;

/// Maximum length of an application's name in bytes, so that it fits in a DNS label.
pub const MAX_NAME_BYTES: usize = 63;
/// Maximum length of a label, in bytes.
pub const MAX_LABEL_BYTES: usize = 128;

/// A validation error: a message that describes the problem and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ValidationError(pub String);

impl fmt::Display for ValidationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl core::error::Error for ValidationError {}

/// Implements the string conversions by which these types are stored in files and in the registry.
macro_rules! as_text {
    ($($word:ident)*) => {$(
        impl TryFrom<String> for $word {
            type Error = ValidationError;
            fn try_from(text: String) -> Result<$word, ValidationError> {
                text.parse()
            }
        }
        impl From<$word> for String {
            fn from(word: $word) -> String {
                word.to_string()
            }
        }
    )*};
}

pub(crate) use as_text;

as_text! { Name Label Span Ready Mode Id }

/// The name of an application, of one of its databases, or of a service.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(String);

impl Name {
    /// Returns the name as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Name {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Name, ValidationError> {
        let letter = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let all = text.bytes().all(|byte| letter(byte) || byte == b'-');
        let ends = [text.bytes().next(), text.bytes().next_back()];
        if all && ends.iter().all(|end| end.is_some_and(letter)) && text.len() <= MAX_NAME_BYTES {
            return Ok(Name(text.into()));
        }
        Err(ValidationError(format!(
            "`{}` is not a valid name: use lowercase letters, digits and `-`, begin and end with \
             a letter or digit, and use at most {MAX_NAME_BYTES} bytes",
            text.escape_debug()
        )))
    }
}

/// A node label, such as `disk=ssd` or `old`. A node has at most one value per key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Label(String);

impl Label {
    /// Returns the label as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the label's key: the part before the `=`, or the entire label if it has none.
    #[must_use]
    pub fn key(&self) -> &str {
        self.0.split_once('=').map_or(&self.0, |(key, _)| key)
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Label {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Label, ValidationError> {
        let letters = |part: &str| {
            let letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
            !part.is_empty() && part.bytes().all(letter)
        };
        let (key, value) = text.split_once('=').unwrap_or((text, "-"));
        if letters(key) && letters(value) && text.len() <= MAX_LABEL_BYTES {
            return Ok(Label(text.into()));
        }
        Err(ValidationError(format!(
            "`{}` is not a valid label: a label looks like `disk=ssd` or `old`, and uses letters, \
             digits, `-`, `_`, `.` and `/`",
            text.escape_debug()
        )))
    }
}

/// A duration in milliseconds, such as `500ms`, `1.5s` or `1h30m`. It is stored as a whole
/// number of one unit, which every released version reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Span(pub u64);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_millis_exact(self.0))
    }
}

impl FromStr for Span {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Span, ValidationError> {
        parse_millis(text).map(Span).map_err(|error| ValidationError(error.to_string()))
    }
}

/// How many instances an application has, and how they relate to each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Mode {
    /// At most one instance runs at a time, with other nodes as standbys.
    #[default]
    Singleton,
    /// Several interchangeable instances, each on a different node.
    Pool,
    /// Several instances that divide the work by key: see [`ring`](crate::ring).
    Ring,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Mode::Singleton => "singleton",
            Mode::Pool => "pool",
            Mode::Ring => "ring",
        })
    }
}

impl FromStr for Mode {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Mode, ValidationError> {
        match text {
            "singleton" => Ok(Mode::Singleton),
            "pool" => Ok(Mode::Pool),
            "ring" => Ok(Mode::Ring),
            other => {
                let other = other.escape_debug();
                Err(ValidationError(format!(
                    "`{other}` is not a valid mode: use `singleton`, `pool` or `ring`"
                )))
            }
        }
    }
}

/// A program's readiness check. Probes go only to the program's own machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Ready {
    /// The program is ready as soon as it has started: `started`.
    #[default]
    Started,
    /// The program signals readiness with `sd_notify(3)`: `notify`.
    Notify,
    /// An HTTP request returns a status from 200 to 399: `http://127.0.0.1:8080/health`.
    Http {
        /// The host and port to connect to.
        address: String,
        /// The request path, starting with `/`.
        path: String,
    },
    /// A TCP connection to this port succeeds: `tcp:8080`.
    Tcp(u16),
}

impl fmt::Display for Ready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Ready::Started => f.write_str("started"),
            Ready::Notify => f.write_str("notify"),
            Ready::Http { address, path } => write!(f, "http://{address}{path}"),
            Ready::Tcp(port) => write!(f, "tcp:{port}"),
        }
    }
}

impl FromStr for Ready {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Ready, ValidationError> {
        let tcp = |port: &str| port.parse().ok().filter(|port| *port > 0).map(Ready::Tcp);
        let ready = match text {
            "started" => Some(Ready::Started),
            "notify" => Some(Ready::Notify),
            _ => match (text.strip_prefix("tcp:"), text.strip_prefix("http://")) {
                (Some(port), _) => tcp(port),
                (_, Some(rest)) => http(rest),
                _ => None,
            },
        };
        ready.ok_or_else(|| {
            // A URL can have a password before its host, and a token in its query.
            let shown =
                text.rsplit('@').next().and_then(|it| it.split('?').next()).unwrap_or_default();
            let advice = if text.starts_with("http://") && !is_plain(text) {
                "percent-encode spaces, `#` and characters outside ASCII, also in its query"
            } else {
                "use `started`, `notify`, `tcp:8080` or `http://127.0.0.1:8080/health`, on the \
                 program's own machine and without a login"
            };
            ValidationError(format!(
                "`{}` is not a valid readiness check: {advice}",
                shown.escape_debug()
            ))
        })
    }
}

/// Returns whether `text` can be sent in a request line as it is.
fn is_plain(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#')
}

fn http(rest: &str) -> Option<Ready> {
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse::<u16>().ok()?),
        _ => (authority, 80),
    };
    let own = matches!(host, "localhost" | "127.0.0.1" | "[::1]");
    let path = if path.is_empty() { "/" } else { path };
    (own && is_plain(path) && port > 0)
        .then(|| Ready::Http { address: format!("{host}:{port}"), path: path.into() })
}

/// A node ID that is serialized as a hexadecimal string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Id(pub NodeId);

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Id {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Id, ValidationError> {
        let invalid =
            || ValidationError(format!("`{}` is not a valid node ID", text.escape_debug()));
        let bytes =
            data_encoding::HEXLOWER_PERMISSIVE.decode(text.as_bytes()).map_err(|_| invalid())?;
        Ok(Id(NodeId(bytes.try_into().map_err(|_| invalid())?)))
    }
}

impl Span {
    /// Checks that the setting `key` is within a range of milliseconds.
    pub(crate) fn check(
        self,
        key: &str,
        range: core::ops::RangeInclusive<u64>,
    ) -> Result<(), ValidationError> {
        if range.contains(&self.0) {
            return Ok(());
        }
        let min = Span(*range.start());
        let max = Span(*range.end());
        Err(ValidationError(format!("`{key}` must be between {min} and {max}, not {self}")))
    }
}

/// Maximum size of a hook, a health check or a backend's command, in bytes.
const MAX_COMMAND_BYTES: usize = 4 << 10;

/// Checks the command and arguments of the setting `key`.
pub(crate) fn check_command(key: &str, command: &[String]) -> Result<(), ValidationError> {
    let why = match command.first().filter(|program| !program.is_empty()) {
        None => "must be a program and its arguments, as in [\"/opt/shop/ctl\", \"status\"]",
        Some(program) if program.contains('/') && !program.starts_with('/') => {
            "needs the program's absolute path"
        }
        _ if command.iter().any(|word| word.contains('\0')) => "cannot contain a zero byte",
        _ if command.iter().map(|word| word.len() + 1).sum::<usize>() > MAX_COMMAND_BYTES => {
            "is longer than 4 KiB: move it into a script"
        }
        _ => return Ok(()),
    };
    Err(ValidationError(format!("`{key}` {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip_through_text() {
        for text in
            ["started", "notify", "tcp:80", "http://127.0.0.1:8080/a?b=c", "http://[::1]:1/"]
        {
            assert_eq!(text.parse::<Ready>().unwrap().to_string(), text);
        }
        assert_eq!(
            "http://localhost".parse::<Ready>().unwrap().to_string(),
            "http://localhost:80/"
        );
        for (text, ms) in [("500ms", 500), ("3s", 3_000), ("2m", 120_000), ("1h", 3_600_000)] {
            assert_eq!(text.parse::<Span>(), Ok(Span(ms)));
            assert_eq!(Span(ms).to_string(), text);
        }
        for (text, stored) in [("1.5s", "1500ms"), ("1h30m", "90m"), ("7d", "168h")] {
            assert_eq!(text.parse::<Span>().unwrap().to_string(), stored);
        }
        let id = Id(NodeId([0xa7; 32]));
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!("disk=ssd".parse::<Label>().unwrap().key(), "disk");
    }

    #[test]
    fn invalid_values_are_rejected_with_a_reason() {
        for bad in ["", "Shop", "-a", "a-", "a/b", "sh op", &"a".repeat(64)] {
            assert!(bad.parse::<Name>().unwrap_err().0.contains("not a valid name"), "{bad}");
        }
        for bad in ["", "3", "3 0s", "s", "99999999999999999999s", "-1s", "9999999999999999h"] {
            assert!(bad.parse::<Span>().unwrap_err().0.contains("not a valid duration"), "{bad}");
        }
        let elsewhere = [
            "http://example.org/",
            "tcp:0",
            "tcp:x",
            "https://127.0.0.1/",
            "http://127.0.0.1:99999/",
        ];
        for bad in elsewhere {
            assert!(bad.parse::<Ready>().unwrap_err().0.contains("own machine"), "{bad}");
        }
        for bad in ["", "=", "a=", "=b", "a b", "a=b=c"] {
            assert!(bad.parse::<Label>().unwrap_err().0.contains("not a valid label"), "{bad}");
        }
        assert!("rings".parse::<Mode>().unwrap_err().0.contains("`ring`"));
    }
}
