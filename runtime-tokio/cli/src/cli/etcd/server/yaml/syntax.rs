//! Parses YAML 1.2, and the older forms that Go's YAML library accepts.
//!
//! Where the parser stops at such a form, that spot is rewritten into its equivalent in YAML 1.2.
//! Valid text is never changed, and lines keep their numbers.

use granit_parser::{ErrorKind, Options, Parser, ScanError, StrInput};

use super::error::Error;

/// Maximum nesting of lists and mappings.
pub(super) const MAX_DEPTH: usize = 64;
/// Maximum number of bytes that are parsed in the search for older forms. Each takes a pass over the file.
const MAX_REPARSED_BYTES: usize = 4 << 20;

pub(super) fn parser(text: &str) -> Parser<'_, StrInput<'_>> {
    let mut options = Options::default();
    options.emit_comments = false;
    options.block_scalar_eof_without_line_feed = true;
    Parser::new_from_str_with_options(text, options)
}

pub(super) fn too_deep(line: usize) -> Error {
    Error::too_large(line, MAX_DEPTH, "levels of nesting")
}

pub(super) fn describe(error: &ScanError) -> Error {
    match error.kind() {
        ErrorKind::RecursionLimitExceeded => too_deep(error.marker().line()),
        _ => Error::invalid(error.marker().line(), error.info()),
    }
}

/// Returns `text` as valid YAML 1.2.
pub(super) fn modernize(mut text: String) -> Result<String, Error> {
    let mut parsed_bytes = 0;
    while let Some(error) = first_error(&text) {
        parsed_bytes += text.len();
        if parsed_bytes > MAX_REPARSED_BYTES {
            return Err(describe(&error));
        }
        text = rewrite(&text, &error).ok_or_else(|| describe(&error))?;
    }
    Ok(text)
}

fn first_error(text: &str) -> Option<ScanError> {
    parser(text).find_map(Result::err)
}

/// Returns `text` without the older form that has caused `error`, if there is one.
fn rewrite(text: &str, error: &ScanError) -> Option<String> {
    let (before, rest) = text.split_at_checked(error.marker().byte_offset()?)?;
    let replace = |at: usize, removed: usize, inserted: &str| {
        Some([before, &rest[..at], inserted, &rest[at + removed..]].concat())
    };
    match error.kind() {
        // `"a"#comment`
        ErrorKind::CommentNotSeparated => replace(0, 0, " "),
        // `[tar, -f, -]`
        ErrorKind::PlainScalarStartsWithDashFlowIndicator if rest.starts_with('-') => {
            replace(0, 1, "'-'")
        }
        // `"it\'s"`
        ErrorKind::UnknownQuotedScalarEscape => replace(escaped_apostrophe(rest)?, 1, ""),
        // The header of a block scalar, directly below its key.
        ErrorKind::SimpleKeyExpected if rest.starts_with(['|', '>']) => replace(0, 0, " "),
        // `*name: value`
        ErrorKind::SimpleKeyExpected | ErrorKind::UnknownAnchor => {
            let is_name = |char: char| char.is_ascii_alphanumeric() || "-_".contains(char);
            let after = rest.strip_prefix('*')?.trim_start_matches(is_name);
            after.starts_with(':').then(|| replace(rest.len() - after.len(), 0, " "))?
        }
        // Between brackets, indentation has no meaning.
        ErrorKind::TabInBlockIndentation => {
            let (above, line) = text.split_at(before.rfind('\n')? + 1);
            let content = line.trim_start_matches([' ', '\t']);
            let has_tab = line[..line.len() - content.len()].contains('\t');
            (has_tab && ends_inside_brackets(above)).then(|| [above, " ", content].concat())
        }
        _ => None,
    }
}

/// Returns the position of the first `\'` in the value in double quotes with which `text` begins.
fn escaped_apostrophe(text: &str) -> Option<usize> {
    let mut chars = text.char_indices().skip(1);
    loop {
        match chars.next()? {
            (_, '"') => return None,
            (at, '\\') if chars.next()?.1 == '\'' => return Some(at),
            _ => {}
        }
    }
}

fn ends_inside_brackets(text: &str) -> bool {
    first_error(text)
        .is_some_and(|it| matches!(it.kind(), ErrorKind::UnclosedFlowCollection { .. }))
}
