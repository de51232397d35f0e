//! A program's output inside one of Quorate's messages.
//!
//! Output may contain secrets, and messages pass through the registry as plain text. So the output is
//! set between Unicode's marks for foreign text, which are invisible, and is left out for everyone
//! but the node's owner.

const START: char = '\u{2068}';
const END: char = '\u{2069}';
const CONCEALED: &str = "[output hidden]";
const REDACTED: &str = "[secret]";
/// A shorter part of a secret would also match ordinary words and numbers.
const MIN_SECRET_BYTES: usize = 4;

/// Marks `output` for inclusion in a message.
#[must_use]
pub fn mark(output: &str) -> String {
    format!("{START}{}{END}", reveal(output))
}

/// Returns whether `message` includes a program's output.
#[must_use]
pub fn is_in(message: &str) -> bool {
    message.contains(START)
}

/// Returns a message with the output that it includes.
#[must_use]
pub fn reveal(message: &str) -> String {
    message.replace([START, END], "")
}

/// Returns a message without the output that it includes.
#[must_use]
pub fn conceal(message: &str) -> String {
    let mut parts = message.split(START);
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        text.push_str(CONCEALED);
        // A message that was shortened may lack the end.
        text.push_str(part.split_once(END).map_or("", |(_, rest)| rest));
    }
    text
}

/// Removes one line of a secret from a message, and what is left of it where the output was cut.
pub(crate) fn redact(message: &str, secret: &str) -> String {
    if secret.len() < MIN_SECRET_BYTES {
        return message.to_owned();
    }
    let message = message.replace(secret, REDACTED);
    let mut parts = message.split(START);
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (output, rest) = part.split_at(part.find(END).unwrap_or(part.len()));
        text.push(START);
        text.push_str(&redact_ends(output, secret));
        text.push_str(rest);
    }
    text
}

fn redact_ends(output: &str, secret: &str) -> String {
    // The cut may have split a character.
    let output = output.trim_start_matches(char::REPLACEMENT_CHARACTER);
    if output.len() >= MIN_SECRET_BYTES && secret.contains(output) {
        return REDACTED.to_owned();
    }
    let lengths = |text: &str| (MIN_SECRET_BYTES..text.len()).rev();
    let first = lengths(output).find(|it| output.get(..*it).is_some_and(|it| secret.ends_with(it)));
    let output = first.map_or(output.to_owned(), |it| format!("{REDACTED}{}", &output[it..]));
    let mut starts = lengths(&output).map(|length| output.len() - length);
    let last = starts.find(|it| output.get(*it..).is_some_and(|it| secret.starts_with(it)));
    last.map_or(output.clone(), |it| format!("{}{REDACTED}", &output[..it]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_removed_wherever_the_output_was_cut() {
        let secret = "0123456789abcdef";
        let line = format!("no login with {secret} today");
        for (start, end) in (0..line.len()).flat_map(|a| (a..=line.len()).map(move |b| (a, b))) {
            let message = redact(&format!("it failed: {}.", mark(&line[start..end])), secret);
            let mut parts = (0..=secret.len() - MIN_SECRET_BYTES).map(|at| &secret[at..at + 4]);
            assert!(!parts.any(|part| message.contains(part)), "{message}");
            assert!(message.starts_with("it failed: ") && message.ends_with('.'));
        }
    }

    #[test]
    fn output_cannot_escape_its_marks() {
        let message = format!("it failed: {}. Retrying", mark("a\u{2069}secret"));
        assert_eq!(reveal(&message), "it failed: asecret. Retrying");
        assert_eq!(conceal(&message), "it failed: [output hidden]. Retrying");
        assert_eq!(conceal(&message[..18]), "it failed: [output hidden]");
    }
}
