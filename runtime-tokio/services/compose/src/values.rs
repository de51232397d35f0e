//! Parses Compose's durations, sizes and command strings.

/// Parses a duration such as `1m30s` into milliseconds, rounded up.
pub(crate) fn millis(text: &str) -> Option<u64> {
    let duration = quorate_units::parse_go_duration(text).ok()?;
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).ok()
}

/// Formats milliseconds as a definition's duration.
pub(crate) fn duration(millis: u64) -> String {
    match millis {
        _ if millis.is_multiple_of(60_000) => format!("{}m", millis / 60_000),
        _ if millis.is_multiple_of(1_000) => format!("{}s", millis / 1_000),
        _ => format!("{millis}ms"),
    }
}

/// Parses a size such as `512m` or `1.5GB` into MiB, rounded up. All of Compose's units are binary.
pub(crate) fn mebibytes(text: &str) -> Option<u64> {
    let (number, unit) = split_number(text)?;
    let unit = unit.trim().to_lowercase();
    let unit = unit.strip_suffix("ib").or(unit.strip_suffix('b')).unwrap_or(&unit);
    let power = ["", "k", "m", "g", "t"].iter().position(|it| *it == unit)?;
    Some((number * 1024_f64.powi(power as i32 - 2)).ceil() as u64)
}

/// Parses a number of cores into percent of one core. Only zero, which means no limit, gives 0.
pub(crate) fn percent(text: &str) -> Option<u64> {
    let (cores, _) = split_number(text).filter(|(_, rest)| rest.is_empty())?;
    Some(((cores * 100.0).round() as u64).max(u64::from(cores > 0.0)))
}

fn is_numeric(char: char) -> bool {
    char.is_ascii_digit() || char == '.'
}

fn split_number(text: &str) -> Option<(f64, &str)> {
    let (number, rest) = text.split_at(text.find(|it| !is_numeric(it)).unwrap_or(text.len()));
    Some((number.parse().ok()?, rest))
}

/// A command string, split into words.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Words {
    pub(crate) words: Vec<String>,
    /// The unquoted shell operator at which the command ends. Compose ignores the rest.
    pub(crate) operator: Option<char>,
}

/// Returns the words of a command that a Compose file gives as a string.
#[must_use]
pub fn split_command(text: &str) -> Option<Vec<String>> {
    split(text).map(|it| it.words)
}

/// Splits a command as Compose does. Returns `None` if a quote is not closed.
pub(crate) fn split(text: &str) -> Option<Words> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut operator = None;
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
                operator = Some(char);
                break;
            }
            _ => word.get_or_insert_default().push(char),
        }
    }
    words.extend(word);
    quote.is_none().then_some(Words { words, operator })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_converted() {
        assert_eq!(["1m30s", "1.5s", "0", "10us"].map(millis), [90_000, 1_500, 0, 1].map(Some));
        assert_eq!(["", "30", "s", "1y"].map(millis), [None; 4]);
        assert_eq!([120_000, 90_000, 1_500].map(duration), ["2m", "90s", "1500ms"]);
        let sizes = ["512m", "1.5GB", "2GiB", "1048577"];
        assert_eq!(sizes.map(mebibytes), [512, 1_536, 2_048, 2].map(Some));
        assert_eq!(["0.29", "2", "0.001", "0"].map(percent), [29, 200, 1, 0].map(Some));
    }

    #[test]
    fn commands_are_split_without_a_shell() {
        let command = split("sh  -c 'a && \\b' \"\" x\\ \"y\\\"\" #z\n").unwrap();
        assert_eq!(command.words, ["sh", "-c", "a && \\b", "", "x y\"", "#z"]);
        assert_eq!(split("a 2>b"), Some(Words { words: vec!["a".into()], operator: Some('>') }));
        assert_eq!(split(r"a\nb $(c; d) `e f`").unwrap().words, ["a\nb", "$(c; d)", "`e f`"]);
        assert_eq!(split("a 'b"), None);
    }
}
