//! Splits a command that a Compose file gives as a string.

/// Returns the words of a command, or `None` if a quote is not closed. As in Compose, the command ends at
/// an unquoted shell operator.
pub(crate) fn split_command(text: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        match (quote, char) {
            (Some(open), _) if open == char => quote = None,
            (None | Some('"'), '\\') => word.get_or_insert_default().push(match chars.next()? {
                'n' => '\n',
                't' => '\t',
                char => char,
            }),
            // A command substitution is not run, but stays in one word.
            (None, '`' | '(')
                if char == '`' || word.as_ref().is_some_and(|it| it.ends_with('$')) =>
            {
                let close = if char == '`' { '`' } else { ')' };
                let (inside, rest) = chars.as_str().split_once(close)?;
                word.get_or_insert_default().push_str(&format!("{char}{inside}{close}"));
                chars = rest.chars();
            }
            (None, '"' | '\'') => {
                quote = Some(char);
                word.get_or_insert_default();
            }
            (None, ' ' | '\t' | '\n' | '\r') => words.extend(word.take()),
            (None, ';' | '&' | '|' | '<' | '>') => {
                // The `2` of `2>file` is not an argument.
                word.take_if(|word| char == '>' && word.parse::<u8>().is_ok());
                break;
            }
            _ => word.get_or_insert_default().push(char),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_split_without_a_shell() {
        let command = split_command("sh  -c 'a && \\b' \"\" x\\ \"y\\\"\" #z\n").unwrap();
        assert_eq!(command, ["sh", "-c", "a && \\b", "", "x y\"", "#z"]);
        assert_eq!(split_command("a 2>b"), Some(vec!["a".to_owned()]));
        assert_eq!(split_command(r"a\nb $(c; d) `e f`").unwrap(), ["a\nb", "$(c; d)", "`e f`"]);
        assert_eq!(split_command("a 'b"), None);
    }
}
