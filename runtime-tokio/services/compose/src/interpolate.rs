//! Substitutes variables as Compose does: `$NAME`, `${NAME}`, `${NAME:-default}` and the like.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::Problem;
use crate::text::MAX_BYTES;

/// Maximum nesting of `${A:-${B}}`.
const MAX_DEPTH: usize = 32;
/// Maximum size of all values after their substitution in one scope, in bytes.
const MAX_TOTAL_BYTES: usize = 16 << 20;

/// Environment variables, by name.
pub type Variables = BTreeMap<String, String>;

/// The variables for a substitution.
pub(crate) struct Scope<'a> {
    /// The first of these that has a name gives its value.
    layers: &'a [&'a Variables],
    /// The variables that were used without a value or a default. They became empty.
    pub(crate) unset: BTreeSet<String>,
    expanded_bytes: usize,
}

impl<'a> Scope<'a> {
    pub(crate) fn new(layers: &'a [&'a Variables]) -> Scope<'a> {
        Scope { layers, unset: BTreeSet::new(), expanded_bytes: 0 }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&'a str> {
        self.layers.iter().find_map(|layer| layer.get(name)).map(String::as_str)
    }

    pub(crate) fn expand(&mut self, text: &str) -> Result<String, Problem> {
        let expanded = self.expand_at(text, 0)?;
        self.expanded_bytes += expanded.len();
        if self.expanded_bytes > MAX_TOTAL_BYTES {
            return Err(Problem::TooLarge(MAX_TOTAL_BYTES, "bytes after substitution"));
        }
        Ok(expanded)
    }

    fn expand_at(&mut self, mut text: &str, depth: usize) -> Result<String, Problem> {
        if depth > MAX_DEPTH {
            return Err(Problem::TooLarge(MAX_DEPTH, "levels of `${`"));
        }
        let mut expanded = String::new();
        while let Some((before, after)) = text.split_once('$') {
            expanded.push_str(before);
            let (name, rest) = split_name(after);
            if let Some(inside) = after.strip_prefix('{') {
                let end = closing_brace(inside).ok_or(Problem::Substitution)?;
                expanded.push_str(&self.braced(&inside[..end], depth)?);
                text = &inside[end + 1..];
            } else if name.is_empty() {
                expanded.push('$');
                text = after.strip_prefix('$').unwrap_or(after);
            } else {
                expanded.push_str(self.value_or_empty(name));
                text = rest;
            }
            if expanded.len() > MAX_BYTES {
                return Err(Problem::TooLarge(MAX_BYTES, "bytes in one value"));
            }
        }
        Ok(expanded + text)
    }

    fn value_or_empty(&mut self, name: &str) -> &'a str {
        self.get(name).unwrap_or_else(|| {
            self.unset.insert(name.to_owned());
            ""
        })
    }

    /// Expands the text between `${` and `}`.
    fn braced(&mut self, inside: &str, depth: usize) -> Result<String, Problem> {
        let (name, rest) = split_name(inside);
        if name.is_empty() {
            return Err(Problem::Substitution);
        }
        if rest.is_empty() {
            return Ok(self.value_or_empty(name).to_owned());
        }
        // With a colon, an empty variable counts as unset.
        let value = self.get(name).filter(|value| !(value.is_empty() && rest.starts_with(':')));
        match (rest.strip_prefix(':').unwrap_or(rest).split_at_checked(1), value) {
            (Some(("-" | "?", _)), Some(value)) => Ok(value.to_owned()),
            (Some(("-", word)), None) | (Some(("+", word)), Some(_)) => {
                self.expand_at(word, depth + 1)
            }
            (Some(("+", _)), None) => Ok(String::new()),
            (Some(("?", message)), None) => {
                Err(Problem::Required { name: name.to_owned(), message: message.to_owned() })
            }
            _ => Err(Problem::Substitution),
        }
    }
}

/// Returns `text` with the values of its variables, and the names of those that have become empty.
///
/// # Errors
///
/// Fails if `text` is malformed, or requires a variable that has no value.
pub fn substitute(
    text: &str,
    variables: &Variables,
) -> Result<(String, BTreeSet<String>), Problem> {
    let layers = [variables];
    let mut scope = Scope::new(&layers);
    Ok((scope.expand(text)?, scope.unset))
}

/// Returns the names of the variables in `text`, also of those in defaults.
pub fn referenced(text: &str) -> impl Iterator<Item = &str> {
    let starts = text.split("$$").flat_map(|it| it.split('$').skip(1));
    let names = starts.map(|it| split_name(it.strip_prefix('{').unwrap_or(it)).0);
    names.filter(|it| !it.is_empty())
}

/// Splits `text` after the variable name that it begins with, which may be empty.
fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|char: char| char.is_ascii_digit()) {
        return ("", text);
    }
    let end = text.find(|char: char| !char.is_ascii_alphanumeric() && char != '_');
    text.split_at(end.unwrap_or(text.len()))
}

fn closing_brace(text: &str) -> Option<usize> {
    let mut open = 1;
    text.bytes().position(|byte| {
        open += i32::from(byte == b'{') - i32::from(byte == b'}');
        open == 0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_is_expanded() {
        let variables = Variables::from([("A".into(), "$1".into()), ("E".into(), String::new())]);
        let layers = [&variables];
        let mut scope = Scope::new(&layers);
        for (text, expanded) in [
            ("$A/${A}b", "$1/$1b"),
            ("$$A $ $1 ë$", "$A $ $1 ë$"),
            ("${E:-x} ${E-x} ${U-x}", "x  x"),
            ("${A:+x} ${E:+x} ${E+x} ${U+x}", "x  x "),
            ("${U:-${V:-{$A}}}!", "{$1}!"),
            ("${A:-${U:?}}${E?}$MISSING", "$1"),
        ] {
            assert_eq!(scope.expand(text).as_deref(), Ok(expanded), "{text}");
        }
        assert_eq!(Vec::from_iter(&scope.unset), ["MISSING"]);
        for text in ["${", "${}", "${A", "${A:}", "${A/b/c}", "${Aë}", "${1}"] {
            assert_eq!(scope.expand(text), Err(Problem::Substitution), "{text}");
        }
        assert!(matches!(scope.expand("${E:?why}"), Err(Problem::Required { .. })));
        let deep = "${U:-".repeat(99) + &"}".repeat(99);
        assert!(matches!(scope.expand(&deep), Err(Problem::TooLarge(..))));
    }
}
