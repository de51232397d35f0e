//! Reads dotenv files in Compose's dialect.

use std::path::Path;

use quorate_stack::substitution::{self, Variables, substitute};

use crate::client::input::{self, MAX_TEXT_BYTES};
use crate::protocol::Failure;

const BLANKS: [char; 3] = [' ', '\t', '\u{a0}'];

/// What is wrong with a line. Messages do not quote values, which may be passwords.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Problem {
    #[error(transparent)]
    Substitution(#[from] substitution::Problem),
    #[error("the values have more than {} bytes: simplify them", MAX_TEXT_BYTES)]
    TooLarge,
    /// That is often a password with a `$`, which would otherwise be cut short.
    #[error(
        "`{0}` refers to a variable that is not set: set that, or put the value in single quotes \
         if its `$` is literal"
    )]
    Unset(String),
    #[error("expected NAME=VALUE: put a value that has several lines in quotes")]
    Assignment,
    #[error("the quotes of `{0}` do not enclose its value: close them, or write \\\" for a quote")]
    Quotes(String),
}

/// Adds the variables of the file at `path` to `variables`. A `$NAME` in a value refers to these,
/// or else to `environment`.
pub(super) fn read(
    path: &Path,
    environment: &Variables,
    variables: &mut Variables,
) -> Result<(), Failure> {
    parse(&input::read_text(path)?, environment, variables)
        .map_err(|(line, problem)| Failure::usage(format!("{}:{line}: {problem}", path.display())))
}

/// An error has the number of its line.
fn parse(
    mut text: &str,
    environment: &Variables,
    variables: &mut Variables,
) -> Result<(), (usize, Problem)> {
    let mut known = environment.clone();
    known.extend(variables.clone());

    let mut line = 1;
    let mut bytes = 0;
    while !text.is_empty() {
        let (assignment, rest) = statement(text, &known).map_err(|problem| (line, problem))?;
        if let Some((name, value)) = assignment {
            bytes += value.len();
            known.insert(name.to_owned(), value.clone());
            variables.insert(name.to_owned(), value);
        }
        if bytes > MAX_TEXT_BYTES {
            return Err((line, Problem::TooLarge));
        }

        line += text[..text.len() - rest.len()].matches('\n').count();
        text = rest;
    }
    Ok(())
}

/// Returns the value of the variable `name`, with those of the variables that it refers to.
fn expand(name: &str, value: &str, known: &Variables) -> Result<String, Problem> {
    let (value, unset) = substitute(value, known)?;
    if unset.is_empty() { Ok(value) } else { Err(Problem::Unset(name.to_owned())) }
}

type Assignment<'a> = (&'a str, String);

/// Reads one line, or several if a value is quoted, and also returns the text after it.
fn statement<'a>(
    text: &'a str,
    known: &Variables,
) -> Result<(Option<Assignment<'a>>, &'a str), Problem> {
    if let Some(rest) = skip_empty_line(text) {
        return Ok((None, rest));
    }
    let text = text.trim_start_matches(BLANKS);
    let exported = text.strip_prefix("export").filter(|rest| rest.starts_with(BLANKS));
    let text = exported.unwrap_or(text).trim_start_matches(BLANKS);
    let end = text.find(|char: char| !char.is_alphanumeric() && !"_.-[]".contains(char));
    let (name, rest) = text.split_at(end.unwrap_or(text.len()));
    if name.is_empty() {
        return Err(Problem::Assignment);
    }
    if let Some(rest) = skip_empty_line(rest) {
        return Ok((known.get(name).map(|value| (name, value.clone())), rest));
    }
    let rest = rest.trim_start_matches(BLANKS).strip_prefix(['=', ':']);
    let rest = rest.ok_or(Problem::Assignment)?;
    let (value, rest) = match rest.trim_start_matches(BLANKS).split_at_checked(1) {
        Some((quote @ ("\"" | "'"), inside)) => {
            let is_literal = quote == "'";
            let (value, rest) = unquote(inside, is_literal)
                .and_then(|(value, rest)| Some((value, skip_empty_line(rest)?)))
                .ok_or_else(|| Problem::Quotes(name.to_owned()))?;
            (if is_literal { value } else { expand(name, &value, known)? }, rest)
        }
        _ => {
            let (value, rest) = split_line(rest);
            let comment = value.match_indices('#').find(|(at, _)| value[..*at].ends_with(BLANKS));
            let value = comment.map_or(value, |(at, _)| &value[..at]);
            (expand(name, value.trim_matches(BLANKS), known)?, rest)
        }
    };
    Ok((Some((name, value)), rest))
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// Returns the text after the first line, if that has only blanks or a comment.
fn skip_empty_line(text: &str) -> Option<&str> {
    let (line, rest) = split_line(text.trim_start_matches(BLANKS));
    (line.is_empty() || line.starts_with('#')).then_some(rest)
}

/// Returns the text up to the closing quote with its escapes resolved, and the text after it.
fn unquote(text: &str, is_literal: bool) -> Option<(String, &str)> {
    let quote = if is_literal { '\'' } else { '"' };
    let mut value = String::new();
    let mut chars = text.chars();
    loop {
        match chars.next()? {
            char if char == quote => return Some((value, chars.as_str())),
            '\\' => match chars.next()? {
                char if char == quote => value.push(char),
                char if is_literal => value.extend(['\\', char]),
                'a' => value.push('\x07'),
                'b' => value.push('\x08'),
                'f' => value.push('\x0c'),
                'v' => value.push('\x0b'),
                '0' => chars = unescape_octal(chars.as_str(), &mut value).chars(),
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                '\\' => value.push('\\'),
                // The substitution that follows turns this into one `$`.
                '$' => value.push_str("$$"),
                char => value.extend(['\\', char]),
            },
            char => value.push(char),
        }
    }
}

/// Resolves the digits after `\0`, of which Compose needs three. Returns the text after them.
fn unescape_octal<'a>(text: &'a str, value: &mut String) -> &'a str {
    let count = text.bytes().take(3).take_while(u8::is_ascii_digit).count();
    let (digits, rest) = text.split_at(count);
    match u8::from_str_radix(digits, 8) {
        Ok(code) if count == 3 => value.push(code.into()),
        _ => value.extend(["\\0", digits]),
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Result<Option<String>, (usize, Problem)> {
        let environment = Variables::from([("OUTER".into(), "o".into()), ("A".into(), "a".into())]);
        let mut variables = Variables::new();
        parse(text, &environment, &mut variables)?;
        Ok(variables.remove("A"))
    }

    #[test]
    fn the_usual_forms_are_read() {
        for (text, expected) in [
            ("# note\n\n  export A = b c  # note\n", "b c"),
            ("A: b=c#d", "b=c#d"),
            ("A=#b", "#b"),
            ("A=", ""),
            ("A= # note", ""),
            ("A", "a"),
            ("A=1\nA=${A}2$OUTER", "12o"),
            ("exported=1\nA=$exported", "1"),
            (r"A=C:\new\it's", r"C:\new\it's"),
            (r"A='$B \n \' # x' # note", r"$B \n ' # x"),
            (r#"A="\$B $OUTER\n\"\\\d""#, "$B o\n\"\\\\d"),
            (r#"A="\a\b\f\v\0101\03771\101""#, "\x07\x08\x0c\x0bAÿ1\\101"),
            ("A=\"one\n# two\"\nB=1", "one\n# two"),
        ] {
            assert_eq!(value(text), Ok(Some(expected.to_owned())), "{text}");
        }
    }

    #[test]
    fn errors_have_the_line_and_not_the_value() {
        for (text, line, problem) in [
            ("B='1\n2'\nnot an assignment", 3, Problem::Assignment),
            ("A=pa$sword", 1, Problem::Unset("A".into())),
            ("=1", 1, Problem::Assignment),
            ("\nA=\"open\nB=1", 2, Problem::Quotes("A".into())),
            ("A='a'b", 1, Problem::Quotes("A".into())),
        ] {
            assert_eq!(value(text), Err((line, problem)), "{text}");
        }
        let doubling = format!("A=x\n{}", "A=$A$A\n".repeat(64));
        assert!(matches!(value(&doubling), Err((_, Problem::TooLarge))));
    }
}
