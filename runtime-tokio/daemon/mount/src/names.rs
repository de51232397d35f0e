//! Maps the components of keys to file names, one to one.
//!
//! A component that cannot be a file name gets the prefix `%%`, and so does one that would be
//! mistaken for such a name. All others are unchanged.

use fuser::Errno;
use quorate_core::entry::MAX_KEY_BYTES;

use crate::Result;

const ESCAPE: &[u8] = b"%%";
/// Precedes the start of the author's id in the name of a conflicting version.
const CONFLICT: &[u8] = b".conflict-";
/// Number of an author's hexadecimal digits in that name.
pub(crate) const AUTHOR_DIGITS: usize = 10;
/// The keys under which the node and the mount keep their own records.
const RESERVED: [&[u8]; 3] = [b".quorate", b".quorate-mount", b"quorate/rollout"];

fn escape(component: &[u8]) -> Vec<u8> {
    let mut name = ESCAPE.to_vec();
    for byte in component {
        match byte {
            0 => name.extend(b"%00"),
            b'%' => name.extend(b"%25"),
            _ => name.push(*byte),
        }
    }
    name
}

/// Returns the component of which `name` is the escaped form, if it is one.
fn unescape(name: &[u8]) -> Option<Vec<u8>> {
    let component: Vec<u8> = percent_encoding::percent_decode(name.strip_prefix(ESCAPE)?).collect();
    (escape(&component) == name && needs_escape(&component)).then_some(component)
}

fn needs_escape(component: &[u8]) -> bool {
    matches!(component, b"" | b"." | b"..")
        || component.contains(&0)
        || unescape(component).is_some()
}

/// Returns the file name for a component of a key.
pub(crate) fn name_of(component: &[u8]) -> Vec<u8> {
    if needs_escape(component) { escape(component) } else { component.to_vec() }
}

/// Returns the key of the file `name` in the directory whose keys start with `prefix`.
pub(crate) fn key_of(prefix: &[u8], name: &[u8]) -> Result<Vec<u8>> {
    let key = [prefix, unescape(name).as_deref().unwrap_or(name)].concat();
    if key.len() > MAX_KEY_BYTES { Err(Errno::ENAMETOOLONG) } else { Ok(key) }
}

/// Returns the prefix of the keys in the directory `key`.
pub(crate) fn prefix_of(key: &[u8]) -> Vec<u8> {
    [key, b"/"].concat()
}

pub(crate) fn is_reserved(key: &[u8]) -> bool {
    RESERVED.contains(&key)
}

/// Returns the name of the version that `author` has written of the file `name`.
pub(crate) fn conflict_name(name: &[u8], author: &str) -> Vec<u8> {
    [name, CONFLICT, author.as_bytes()].concat()
}

/// The inverse of [`conflict_name`].
pub(crate) fn split_conflict(name: &[u8]) -> Option<(&[u8], &str)> {
    let (rest, author) = name.split_at(name.len().checked_sub(AUTHOR_DIGITS)?);
    Some((rest.strip_suffix(CONFLICT)?, str::from_utf8(author).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn components_and_names_correspond_one_to_one() {
        let mut texts = vec![Vec::new()];
        for length in 0..7 {
            let longest: Vec<Vec<u8>> =
                texts.iter().filter(|it| it.len() == length).cloned().collect();
            for text in longest {
                texts.extend(b"%.\x0025".map(|byte| [&text[..], &[byte]].concat()));
            }
        }
        let is_name = |text: &[u8]| !matches!(text, b"" | b"." | b"..") && !text.contains(&0);
        for text in texts {
            let name = name_of(&text);
            assert!(is_name(&name), "{name:?}");
            assert_eq!(key_of(b"", &name).unwrap(), text);
            if is_name(&text) {
                assert_eq!(name_of(&key_of(b"", &text).unwrap()), text);
            }
        }
        assert_eq!(name_of(b"%%100% sure"), b"%%100% sure");
    }
}
