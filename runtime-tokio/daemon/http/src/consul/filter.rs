//! The part of Consul's filter expressions that selects instances by tag and metadata.
//!
//! ```text
//! "public" in ServiceTags and ServiceMeta.version == "7"
//! ```

use quorate_core::apps::service::catalog::Filter;

use crate::problem::Problem;

/// Maximum size of an expression, in bytes.
const MAX_BYTES: usize = 4 << 10;
/// Each endpoint of Consul has one of these spellings. All are accepted everywhere.
const TAGS: [&str; 2] = ["ServiceTags", "Service.Tags"];
const META: [&str; 2] = ["ServiceMeta", "Service.Meta"];

/// Adds the conditions of `expression` to `filter`. Anything else is refused, because ignoring it
/// would return more than the client requested.
pub(super) fn add(filter: &mut Filter, expression: &str) -> Result<(), Problem> {
    if expression.len() > MAX_BYTES {
        return Err(Problem::usage(format!("`filter` can have at most {MAX_BYTES} bytes")));
    }
    let added = words(expression).and_then(|words| {
        words.split(|word| *word == "and").try_for_each(|condition| add_one(filter, condition))
    });
    added.ok_or_else(|| {
        Problem::usage(
            "this `filter` is not supported: use `\"TAG\" in ServiceTags` and \
             `ServiceMeta.NAME == \"VALUE\"`, joined by `and`, or filter the result",
        )
    })
}

fn add_one(filter: &mut Filter, condition: &[&str]) -> Option<()> {
    match *condition {
        [tag, "in", tags] | [tags, "contains", tag] if TAGS.contains(&tags) => {
            filter.tags.push(literal(tag)?);
        }
        [selector, "==", value] => {
            let key = META.iter().find_map(|meta| selector.strip_prefix(meta))?;
            let key = key.strip_prefix('.').or_else(|| key.strip_prefix('[')?.strip_suffix(']'))?;
            filter.meta.push((literal(key)?, literal(value)?));
        }
        _ => return None,
    }
    Some(())
}

/// Splits an expression at spaces and around `==`, except within quotes.
fn words(expression: &str) -> Option<Vec<&str>> {
    let mut words = Vec::new();
    let mut rest = expression.trim_start();
    while !rest.is_empty() {
        let mut quote = None;
        let is_end = |char: char| {
            match quote {
                None if matches!(char, '"' | '`') => quote = Some(char),
                Some(open) if open == char => quote = None,
                _ => {}
            }
            quote.is_none() && (char.is_whitespace() || char == '=')
        };
        let end = if rest.starts_with("==") { 2 } else { rest.find(is_end).unwrap_or(rest.len()) };
        if end == 0 {
            return None;
        }
        words.push(&rest[..end]);
        rest = rest[end..].trim_start();
    }
    Some(words)
}

/// Reads a quoted string without escapes, or a bare word.
fn literal(word: &str) -> Option<String> {
    let within = |quote: char| {
        word.strip_prefix(quote)?.strip_suffix(quote).filter(|text| !text.contains(quote))
    };
    let is_plain = |char: char| char.is_alphanumeric() || "-_./".contains(char);
    let bare = (!word.is_empty() && word.chars().all(is_plain)).then_some(word);
    within('"').filter(|text| !text.contains('\\')).or(within('`')).or(bare).map(str::to_owned)
}
