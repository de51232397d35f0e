//! A program's output inside one of Quorate's messages.
//!
//! Output may contain secrets, and messages pass through the registry as plain text. So the output is
//! set between Unicode's marks for foreign text, which are invisible, and is left out for everyone
//! but the node's owner.

const START: char = '\u{2068}';
const END: char = '\u{2069}';
const CONCEALED: &str = "[output hidden]";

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
        // A message that was shortened may be missing its end.
        text.push_str(part.split_once(END).map_or("", |(_, rest)| rest));
    }
    text
}

pub(crate) fn is_mark(character: char) -> bool {
    [START, END].contains(&character)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_cannot_escape_its_marks() {
        let message = format!("it failed: {}. Retrying", mark("a\u{2069}secret"));
        assert_eq!(reveal(&message), "it failed: asecret. Retrying");
        assert_eq!(conceal(&message), "it failed: [output hidden]. Retrying");
        assert_eq!(conceal(&message[..18]), "it failed: [output hidden]");
    }
}
