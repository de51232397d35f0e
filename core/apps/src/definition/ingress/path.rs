//! The path prefixes by which requests are routed.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::values::{ValidationError, as_text};

/// Maximum length of a prefix, in bytes.
const MAX_PREFIX_BYTES: usize = 256;

/// A path and everything below it: `/api` covers `/api/users`, but not `/apiary`.
///
/// It is kept without a final slash, so the default, which covers every path, is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PathPrefix(String);

as_text! { PathPrefix }

impl PathPrefix {
    /// Returns the prefix without a final slash.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns what follows the prefix in a [normalized](normalize) path, if it covers that.
    pub(crate) fn rest_of<'a>(&self, path: &'a str) -> Option<&'a str> {
        let rest = path.strip_prefix(&self.0)?;
        (self.0.is_empty() || rest.is_empty() || rest.starts_with('/')).then_some(rest)
    }
}

impl fmt::Display for PathPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "/" } else { &self.0 })
    }
}

impl FromStr for PathPrefix {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<PathPrefix, ValidationError> {
        let prefix = text.strip_suffix('/').unwrap_or(text);
        let is_segment = |segment: &str| {
            !["", ".", ".."].contains(&segment)
                && segment.bytes().all(|byte| is_unreserved(byte) || b"@:+".contains(&byte))
        };
        let is_valid = text.starts_with('/')
            && prefix.len() <= MAX_PREFIX_BYTES
            && prefix.split('/').skip(1).all(is_segment);
        if is_valid {
            return Ok(PathPrefix(prefix.into()));
        }
        let advice = match text.contains('*') {
            true => "it covers everything below it without a `*`, as in \"/api\"",
            false => "begin with `/`, and use letters, digits and `-._~@:+`, as in \"/api/v1\"",
        };
        Err(ValidationError(format!("`{}` is not a valid path: {advice}", text.escape_debug())))
    }
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

/// Returns the one spelling of a request's path, by RFC 3986, section 6.2.2. Otherwise `/blog/../admin`
/// or `/%61dmin` would reach a program that does not serve `/admin`.
pub(crate) fn normalize(path: &str) -> Cow<'_, str> {
    if !path.starts_with('/') || !path.contains('%') && !path.contains("/.") {
        return Cow::Borrowed(path);
    }
    let decoded = decode_unreserved(path);
    let mut kept = Vec::new();
    for segment in decoded.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => drop(kept.pop()),
            _ => kept.push(segment),
        }
    }
    if decoded.ends_with("/.") || decoded.ends_with("/..") {
        kept.push("");
    }
    Cow::Owned(format!("/{}", kept.join("/")))
}

/// Other escapes stay, because `%2F` is not a separator.
fn decode_unreserved(path: &str) -> String {
    let mut parts = path.split('%');
    let mut decoded = parts.next().unwrap_or_default().to_string();
    for part in parts {
        let digits = part.get(..2).filter(|it| it.bytes().all(|byte| byte.is_ascii_hexdigit()));
        match digits.and_then(|it| u8::from_str_radix(it, 16).ok()) {
            Some(byte) if is_unreserved(byte) => {
                decoded.push(byte.into());
                decoded.push_str(&part[2..]);
            }
            Some(_) => decoded.extend(["%", part]),
            // A stray `%` must not form an escape with what is decoded after it.
            None => decoded.extend(["%25", part]),
        }
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_has_one_spelling() {
        for (path, expected) in [
            ("/a/./b/../c", "/a/c"),
            ("/../../a", "/a"),
            ("/a/b/..", "/a/"),
            ("/%61pi/%2e%2E/x", "/x"),
            ("/a%2Fb%20c", "/a%2Fb%20c"),
            ("/%%32%65", "/%252e"),
            ("/.well-known//a/", "/.well-known//a/"),
            ("*", "*"),
        ] {
            assert_eq!(normalize(path), expected);
            assert_eq!(normalize(expected), expected);
        }
    }

    #[test]
    fn a_prefix_covers_whole_segments() {
        let api: PathPrefix = "/api/".parse().unwrap();
        let rests = ["/api", "/api/", "/api/a", "/apiary", "/"].map(|path| api.rest_of(path));
        assert_eq!(rests, [Some(""), Some("/"), Some("/a"), None, None]);
        assert_eq!("/".parse::<PathPrefix>().unwrap(), PathPrefix::default());
        for wrong in ["", "api", "/api/*", "/a//b", "/a/../b", "/a?b", "/a%20b"] {
            assert!(wrong.parse::<PathPrefix>().is_err(), "{wrong}");
        }
    }
}
