//! Human-readable formatting of ids, bytes, sizes and times.

use std::collections::BTreeMap;
use std::sync::OnceLock;

pub use crate::date::utc;
use crate::protocol::Blob;
use quorate_bulk::lines;
pub use quorate_bulk::lines::{KEY_COLUMN, size};

/// Number of digits in an abbreviated id.
const SHORT_ID: usize = 10;

/// The display text (abbreviated id and alias) of each node and maintainer that has an alias, by
/// id. Set once, before the first reply is printed.
static ALIASES: OnceLock<BTreeMap<String, String>> = OnceLock::new();

/// Sets the aliases that are printed next to ids from now on.
pub fn show_names(names: impl Iterator<Item = (String, String)>) {
    let label = names.map(|(id, name)| {
        let text = format!("{} {name}", digits(&id));
        (id, text)
    });
    // In `quorate shell`, the aliases loaded by the first command stay in effect.
    let _ = ALIASES.set(label.collect());
}

/// Returns an abbreviated id or hash, followed by its alias if it has one.
pub fn short(id: &str) -> &str {
    ALIASES.get().and_then(|named| named.get(id)).map_or_else(|| digits(id), String::as_str)
}

/// Returns the alias of a node or maintainer.
pub fn name_of(id: &str) -> Option<&'static str> {
    let label = ALIASES.get()?.get(id)?;
    label.strip_prefix(digits(id))?.strip_prefix(' ')
}

/// Returns whether a message appears to contain the id of a node or maintainer.
pub fn has_id(sentence: &str) -> bool {
    let mut words = sentence.split(|char: char| !char.is_ascii_alphanumeric());
    words.any(|word| word.len() >= SHORT_ID && word.bytes().any(|byte| byte.is_ascii_digit()))
}

/// Adds aliases after the ids in a message.
pub fn with_names(sentence: &str) -> String {
    let ids = ALIASES.get().into_iter().flat_map(BTreeMap::keys);
    let names = ids.filter_map(|id| Some((&id[..], name_of(id)?)));
    names.fold(sentence.to_owned(), |sentence, (id, name)| named(sentence, id, name))
}

/// Inserts `name` after the first occurrence of `id`, full or abbreviated, in a message.
/// Commands are skipped, because people paste them.
fn named(mut sentence: String, id: &str, name: &str) -> String {
    // The message already quotes the alias.
    if sentence.contains(&format!("`{name}`")) {
        return sentence;
    }
    let end = [id, digits(id)].into_iter().find_map(|id| {
        let ends = sentence.match_indices(id).map(|(at, _)| at + id.len());
        ends.into_iter().find(|end| {
            // An ID may be a part of another name, such as a container's.
            let is_in_word = |it: char| it.is_alphanumeric() || ['-', '_'].contains(&it);
            !sentence[*end..].starts_with(is_in_word)
                && !sentence[..*end - id.len()].ends_with(is_in_word)
                && !ends_in_command(&sentence[..*end])
        })
    });
    if let Some(end) = end {
        sentence.insert_str(end, &format!(" ({name})"));
    }
    sentence
}

fn ends_in_command(text: &str) -> bool {
    let command = text.rsplit_once("quorate ").map(|(_, command)| command);
    text.matches('`').count() % 2 == 1
        || command.is_some_and(|it| !it.contains(['`', ';', ')']) && !it.contains(". "))
}

/// Like [`short`], but padded to a common width for use in a table.
pub fn column(id: &str) -> String {
    let named = ALIASES.get().into_iter().flatten();
    let width = named.map(|(_, text)| text.chars().count()).max().unwrap_or(SHORT_ID);
    format!("{:<width$}", short(id))
}

fn digits(id: &str) -> &str {
    id.get(..SHORT_ID).unwrap_or(id)
}

/// Formats bytes as one line, escaped so that it is safe to print at a terminal.
pub fn line(bytes: &Blob) -> String {
    lines::line(&bytes.0).into_owned()
}

/// Like [`line`], for text.
pub fn plain(text: &str) -> String {
    lines::line(text.as_bytes()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_are_inserted_after_ids() {
        let id = "0123456789abcdef";
        let ada = |sentence: &str| named(sentence.to_owned(), id, "ada");
        assert_eq!(ada("0123456789abcdef is away"), "0123456789abcdef (ada) is away");
        assert_eq!(ada("no leader but 0123456789"), "no leader but 0123456789 (ada)");
        for other in [
            "run `quorate cluster recover --without 0123456789`",
            "run: quorate cluster add 0123456789",
            "01234567890 is away",
            "the network quorate-dns-0123456789_default is in use",
            "`ada` is the name of 0123456789abcdef",
        ] {
            assert_eq!(ada(other), other);
        }
    }
}
