//! Substitutes variables as Compose does: `$NAME`, `${NAME}`, `${NAME:-default}` and the like.

use std::collections::{BTreeMap, BTreeSet};

/// Maximum nesting of `${A:-${B}}`.
const MAX_DEPTH: usize = 32;
/// Maximum size of a value after its substitution, in bytes.
const MAX_BYTES: usize = 1 << 20;

/// Environment variables, by name.
pub type Variables = BTreeMap<String, String>;

/// Why a text cannot be substituted. Messages do not quote values, which may be passwords.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The value exceeds a limit.
    #[error("a value has more than {0} {1}: simplify it")]
    TooLarge(usize, &'static str),
    /// A `${` is malformed.
    #[error("`${{` must begin `${{NAME}}` or `${{NAME:-default}}`: write `$$` for a literal `$`")]
    Substitution,
    /// A variable in `${NAME:?message}` has no value.
    #[error("the variable `{name}` is required: set it in the environment{}", detail(message))]
    Required {
        /// The variable.
        name: String,
        /// The file's own explanation.
        message: String,
    },
}

fn detail(message: &str) -> String {
    match message {
        "" => String::new(),
        _ => format!(" ({})", message.escape_debug()),
    }
}

/// One substitution.
struct Scope<'a> {
    variables: &'a Variables,
    /// The variables that were used without a value or a default. They became empty.
    unset: BTreeSet<String>,
}

impl<'a> Scope<'a> {
    fn get(&self, name: &str) -> Option<&'a str> {
        self.variables.get(name).map(String::as_str)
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
                return Err(Problem::TooLarge(MAX_BYTES, "bytes"));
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
    let mut scope = Scope { variables, unset: BTreeSet::new() };
    Ok((scope.expand_at(text, 0)?, scope.unset))
}

/// Returns the names of the variables in `text`, also of those in defaults.
pub(crate) fn referenced(text: &str) -> impl Iterator<Item = &str> {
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
        let expand = |text: &str| substitute(text, &variables).map(|(text, _)| text);
        for (text, expanded) in [
            ("$A/${A}b", "$1/$1b"),
            ("$$A $ $1 ë$", "$A $ $1 ë$"),
            ("${E:-x} ${E-x} ${U-x}", "x  x"),
            ("${A:+x} ${E:+x} ${E+x} ${U+x}", "x  x "),
            ("${U:-${V:-{$A}}}!", "{$1}!"),
            ("${A:-${U:?}}${E?}$MISSING", "$1"),
        ] {
            assert_eq!(expand(text).as_deref(), Ok(expanded), "{text}");
        }
        let (_, unset) = substitute("$A${U:-x}$MISSING", &variables).unwrap();
        assert_eq!(Vec::from_iter(unset), ["MISSING"]);
        for text in ["${", "${}", "${A", "${A:}", "${A/b/c}", "${Aë}", "${1}"] {
            assert_eq!(expand(text), Err(Problem::Substitution), "{text}");
        }
        assert!(matches!(expand("${E:?why}"), Err(Problem::Required { .. })));
        let deep = "${U:-".repeat(99) + &"}".repeat(99);
        assert!(matches!(expand(&deep), Err(Problem::TooLarge(..))));
    }
}
