//! Shell-style word splitting, with quotes and backslash escapes.

use crate::protocol::Failure;

/// Splits a line into words as a shell does. Handles quotes and backslashes, but no expansions.
pub fn split(line: &str) -> Result<Vec<String>, Failure> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            ('\\', None | Some('"')) => match chars.next() {
                Some('\n') => {}
                // Inside double quotes a backslash is literal unless it precedes a special
                // character.
                Some(next) if quote.is_some() && !matches!(next, '"' | '\\' | '$' | '`') => {
                    word.get_or_insert_default().extend(['\\', next]);
                }
                Some(next) => word.get_or_insert_default().push(next),
                None => return Err(Failure::usage("trailing backslash")),
            },
            (c, Some(open)) if c == open => quote = None,
            ('"' | '\'', None) => {
                word.get_or_insert_default();
                quote = Some(c);
            }
            (c, None) if c.is_whitespace() => words.extend(word.take()),
            (c, _) => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() {
        return Err(Failure::usage("unterminated quote"));
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_split_as_a_shell_does() {
        let words = |line| split(line).unwrap();
        assert_eq!(words(r#" put  "a b" 'c"d' e\ f "" "#), ["put", "a b", "c\"d", "e f", ""]);
        assert_eq!(words(r#"x"y"'z'"#), ["xyz"]);
        let paths = words(r#"put p "C:\new\table \"a\" \\ \$5" 'C:\b' \n"#);
        assert_eq!(paths[2..], [r#"C:\new\table "a" \ $5"#, r"C:\b", "n"]);
        assert!(split("put 'a").is_err() && split("a\\").is_err());
    }
}
