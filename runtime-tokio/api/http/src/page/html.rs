//! An HTML builder that escapes all untrusted text, and formatting for ids and numbers.

use std::fmt::{self, Display, Write};

/// An HTML fragment. Only string literals can be added as markup, which the `'static` parameter of
/// [`raw`](Html::raw) enforces. Everything else is escaped.
#[derive(Clone, Debug, Default)]
pub(super) struct Html(String);

impl Html {
    pub(super) fn raw(&mut self, markup: &'static str) -> &mut Html {
        self.0.push_str(markup);
        self
    }

    /// Appends escaped text, which is also safe inside a quoted attribute.
    pub(super) fn text(&mut self, text: impl Display) -> &mut Html {
        write!(Escape(&mut self.0), "{text}").expect("writing to a String cannot fail");
        self
    }

    /// Appends one of Quorate's messages, formatting its commands as code. A command is either
    /// enclosed in backticks or begins with `quorate `.
    pub(super) fn sentence(&mut self, sentence: &str) -> &mut Html {
        for (n, part) in sentence.split('`').enumerate() {
            if n % 2 == 1 {
                self.raw("<code>").text(part).raw("</code>");
                continue;
            }
            let mut rest = part;
            while let Some(at) = rest.find("quorate ") {
                let (before, command) = rest.split_at(at);
                let end = command.find([',', ';', ')', '.']).unwrap_or(command.len());
                self.text(before).raw("<code>").text(&command[..end]).raw("</code>");
                rest = &command[end..];
            }
            self.text(rest);
        }
        self
    }

    pub(super) fn into_string(self) -> String {
        self.0
    }
}

/// A writer that HTML-escapes text for use in element content and quoted attributes.
struct Escape<'a>(&'a mut String);

impl Write for Escape<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for char in text.chars() {
            match char {
                '&' => self.0.push_str("&amp;"),
                '<' => self.0.push_str("&lt;"),
                '>' => self.0.push_str("&gt;"),
                '"' => self.0.push_str("&quot;"),
                '\'' => self.0.push_str("&#39;"),
                steers if is_invisible_control(steers) => self.0.extend(steers.escape_debug()),
                plain => self.0.push(plain),
            }
        }
        Ok(())
    }
}

/// Returns whether a character is invisible and affects how other text is displayed: a control
/// character or a bidirectional formatting mark.
fn is_invisible_control(char: char) -> bool {
    let turns = matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    char.is_control() || turns
}

/// Abbreviates an id or a public key to its first digits.
pub(super) fn short(id: &str) -> String {
    let digits = if id.starts_with("npub") { 14 } else { 10 };
    if id.len() == 64 || digits == 14 { id.chars().take(digits).collect() } else { id.to_owned() }
}

/// Formats a number with thousands separators.
pub(super) fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (n, digit) in digits.chars().enumerate() {
        if n > 0 && (digits.len() - n).is_multiple_of(3) {
            text.push('\u{202f}');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> String {
        let mut html = Html::default();
        html.text(text);
        html.into_string()
    }

    #[test]
    fn untrusted_text_is_escaped() {
        assert_eq!(text("<script>alert(1)</script>"), "&lt;script&gt;alert(1)&lt;/script&gt;");
        assert_eq!(text("\" onload='x' &amp;"), "&quot; onload=&#39;x&#39; &amp;amp;");
        assert_eq!(text("user\u{202e}gnp.exe\u{200f}"), "user\\u{202e}gnp.exe\\u{200f}");
        assert_eq!(text("two\nlines\0"), "two\\nlines\\0");
        assert_eq!(text("grün שלום"), "grün שלום");
    }

    #[test]
    fn commands_are_formatted_as_code() {
        let mut html = Html::default();
        html.sentence("held: quorate rollout resume, or `quorate <x>`; the quorate node");
        let expected = "held: <code>quorate rollout resume</code>, or <code>quorate &lt;x&gt;</code>; the \
                        <code>quorate node</code>";
        assert_eq!(html.into_string(), expected);
    }
}
