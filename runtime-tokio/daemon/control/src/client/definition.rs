//! Reads and writes application definitions as TOML files.

mod dotenv;

use std::collections::BTreeMap;
use std::path::Path;

use quorate_core::apps::definition::sealed_env::SealedEnv;
use quorate_core::apps::definition::{Definition, MAX_LISTED, MAX_WORDS_BYTES};
use quorate_stack::substitution::Variables;
use serde::Deserialize;
use serde::de::IgnoredAny;
use toml::Spanned;
use toml::de::{DeTable, DeValue, Deserializer};

use super::input;
use crate::protocol::Failure;

/// Maximum size of a definition file, in bytes.
const MAX_FILE_BYTES: u64 = 4 * MAX_WORDS_BYTES as u64;

/// Reads and validates the definition in a file. Errors include the line number.
pub fn read(path: &Path) -> Result<Definition, Failure> {
    let text = input::read(path, MAX_FILE_BYTES)?;
    let source =
        if path == Path::new("-") { "standard input".into() } else { path.display().to_string() };
    parse_in(path.parent().unwrap_or(path), &text).map_err(|(line, why)| {
        let at = line.map_or(String::new(), |line| format!(":{line}"));
        Failure::usage(format!("{source}{at}: {why}"))
    })
}

/// Serializes a definition as TOML that [`read`] accepts, including default values.
pub fn write(definition: &Definition) -> Result<String, toml::ser::Error> {
    toml::to_string(definition)
}

type ParseError = (Option<usize>, String);

/// Returns this process's environment variables, except those that are not UTF-8.
fn environment() -> Variables {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .collect()
}

/// Parses and validates a definition whose `env_file` is relative to `directory`.
fn parse_in(directory: &Path, text: &[u8]) -> Result<Definition, ParseError> {
    let text = std::str::from_utf8(text).map_err(|_| {
        (None, "the file is not valid UTF-8: a definition is a TOML file; see `quorate app apply --help`".to_owned())
    })?;
    // Windows editors may add a byte order mark.
    let text = text.trim_start_matches('\u{feff}');
    let line = |start: usize| Some(text[..start].matches('\n').count() + 1);
    let wrong = |error: toml::de::Error| {
        let at = error.span().map(|span| span.start.min(text.len()));
        let why = reword_serde_error(&error.message().replace('\n', " "));
        // An error about the file as a whole, such as a missing key, has no line number.
        let Some(at) = at.filter(|at| *at > 0) else { return (None, why) };
        let key = key_before(text, at).map_or(String::new(), |key| format!("`{key}`: "));
        (line(at), format!("{key}{why}"))
    };
    let syntax = |error: toml::de::Error| {
        let at = error.span().and_then(|span| line(span.start.min(text.len())));
        (at, format!("invalid TOML: {}", error.message().replace('\n', " ")))
    };
    let keys: BTreeMap<String, Spanned<IgnoredAny>> = toml::from_str(text).map_err(syntax)?;
    let mut table = DeTable::parse(text).map_err(syntax)?;
    // Only files have this key: the node gets its variables, and stores them as a secret.
    let env_file = table.get_mut().remove("env_file");
    let mut definition: Definition =
        Deserialize::deserialize(Deserializer::from(table)).map_err(wrong)?;
    if let Some(files) = env_file {
        let mut env = read_env_files(directory, files.get_ref())
            .map_err(|why| (line(files.span().start), format!("`env_file`: {why}")))?;
        env.retain(|name, _| !definition.env.contains_key(name));
        let names: Vec<String> = env.keys().cloned().collect();
        definition.sealed_env = (!env.is_empty()).then_some(SealedEnv { names, secret: None });
        definition.env.append(&mut env);
    }
    definition.check().map_err(|wrong| {
        let why = wrong.to_string();
        // The message quotes the offending key in backticks. Use that to find the line.
        let named = why.split('`').skip(1).step_by(2);
        let at = named.filter_map(|name| keys.get(name.split('.').next()?)).next();
        (at.and_then(|value| line(value.span().start)), why)
    })?;
    Ok(definition)
}

/// Reads the dotenv files that `env_file` names. A later one overrides an earlier one.
fn read_env_files(directory: &Path, files: &DeValue<'_>) -> Result<Variables, Failure> {
    let paths: Option<Vec<&str>> = match files.as_array() {
        Some(list) => list.iter().map(|path| path.get_ref().as_str()).collect(),
        None => files.as_str().map(|path| vec![path]),
    };
    let environment = environment();
    let mut variables = Variables::new();
    let paths = paths.ok_or_else(|| {
        Failure::usage("expected a path such as \"shop.env\", or a list of paths")
    })?;
    if paths.len() > MAX_LISTED {
        return Err(Failure::usage(format!(
            "it can have at most {MAX_LISTED} files: combine some"
        )));
    }
    for path in paths {
        dotenv::read(&directory.join(path), &environment, &mut variables)?;
    }
    Ok(variables)
}

/// Returns the key whose value contains the byte offset `at`, or `None` if `at` points to a key.
fn key_before(text: &str, at: usize) -> Option<&str> {
    let letter = |char: char| char.is_ascii_alphanumeric() || "-_.".contains(char);
    if text[at..].trim_start_matches(letter).trim_start().starts_with('=') {
        return None;
    }
    let keys = text[..at].rmatch_indices('=').filter_map(|(end, _)| {
        let before = text[..end].trim_end();
        let begin = before.trim_end_matches(letter).len();
        let is_key_start =
            before[..begin].chars().next_back().is_none_or(|char| " \t\n{,".contains(char));
        (is_key_start && begin < before.len()).then(|| &before[begin..])
    });
    keys.into_iter().next()
}

/// Rewrites a serde error message in TOML terms (keys, tables, lists) rather than Rust types.
fn reword_serde_error(text: &str) -> String {
    let kind = |text: &str| {
        let (kind, rest) = text.split_once([' ', '`']).unwrap_or((text, ""));
        match kind {
            "string" => format!("the string {rest}"),
            "integer" | "floating" => format!("the number {}", rest.trim_start_matches("point ")),
            "boolean" => rest.to_owned(),
            "sequence" => "a list".to_owned(),
            "map" => "a table".to_owned(),
            _ => text.to_owned(),
        }
    };
    let wanted = |text: &str| match text {
        "a string" => "a quoted string".to_owned(),
        "a sequence" => "a list such as [\"a\", \"b\"]".to_owned(),
        "a map" => "a table such as { A = \"b\" }".to_owned(),
        "u8" | "u16" | "u32" | "u64" => "an integer".to_owned(),
        other => other.to_owned(),
    };
    let types =
        text.strip_prefix("invalid type: ").or_else(|| text.strip_prefix("invalid value: "));
    if let Some((is, expected)) = types.and_then(|types| types.rsplit_once(", expected ")) {
        return format!("expected {}, found {}", wanted(expected), kind(is));
    }
    match text.strip_prefix("missing field ") {
        Some(key) => format!("missing key {key}"),
        None if text.starts_with("unknown field") => {
            // A file has one more key than a stored definition.
            let text = text.replace("`network`, `env`, ", "`network`, `env`, `env_file`, ");
            text.replace("unknown field", "unknown key").replace(", expected", "; expected")
        }
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &[u8]) -> Result<Definition, ParseError> {
        parse_in(Path::new(""), text)
    }

    #[test]
    fn definitions_in_the_guides_parse() {
        let guides = [
            include_str!("../../../../../docs/guides/applications.md"),
            include_str!("../../../../../docs/reference/container-settings.md"),
            include_str!("../../../../../docs/guides/discovery.md"),
            include_str!("../../../../../docs/guides/rings.md"),
        ];
        let files = guides.iter().flat_map(|guide| guide.split("```toml\n").skip(1));
        let files: Vec<&str> = files.filter_map(|rest| rest.split("```").next()).collect();
        assert!(files.len() > 1);
        for file in files {
            assert!(parse(file.as_bytes()).is_ok(), "{file}\n{:?}", parse(file.as_bytes()));
        }
    }

    #[test]
    fn a_printed_definition_is_read_back_unchanged() {
        let file = r#"
            name = "shop"
            run = ["sh", "-c", "echo \"a\\b\"\n''' \u001b[0m ë"]
            env = { "A.B" = "", C = "x = 1" }
            ready = "http://[::1]:8080/health?full"
            place = { need = ["disk=ssd"], window = "sat,sun 02:00-04:00" }
            database.main = { path = "main.db", keep = "0s" }
            service.web = { port = 80, tags = ["a"], meta = { b = "c" } }
        "#;
        let one = r#"{ ip = "10.0.0.1/24", interface = "eth0" }"#;
        for address in [one, &format!(r#"[{one}, {{ ip = "fd00::1", interface = "eth0" }}]"#)] {
            let definition = parse(format!("{file}\naddress = {address}").as_bytes()).unwrap();
            let printed = write(&definition).unwrap();
            assert_eq!(parse(printed.as_bytes()), Ok(definition), "{printed}");
        }
    }

    #[test]
    fn errors_include_the_line_number() {
        let good = "\u{feff}name = \"shop\"\r\nrun = [\"/bin/shop\"]\r\n";
        assert!(parse(good.as_bytes()).is_ok());
        for (more, at, why) in [
            ("database.main = { path = \"/a/\" }", Some(3), "not a valid file path"),
            ("colour = 1", Some(3), "unknown key `colour`"),
            ("service.web = { port = 0 }", Some(3), "`service.web`: `port`"),
            ("\naddress = { ip = \"10.0.0.1\" }", Some(4), "interface"),
            ("\naddress = { ip = \"10.0.0\", interface = \"eth0\" }", Some(4), "looks like"),
            ("address = 7", Some(3), "address"),
            ("ready = \"later\"", Some(3), "not a valid readiness check"),
            ("mode = \"rings\"", Some(3), "or `ring`"),
            ("ttl = 3", Some(3), "`ttl`: expected a quoted string, found the number `3`"),
            ("size = -1", Some(3), "`size`: expected an integer, found the number `-1`"),
            ("size = 1.5", Some(3), "`size`: expected an integer, found the number `1.5`"),
            (
                "check = 3",
                Some(3),
                "`check`: expected a table, as in { every = \"5s\" }, found the number `3`",
            ),
            (
                "[place]\nneed = \"a=b\"",
                Some(4),
                "`need`: expected a list such as [\"a\", \"b\"], found the string \"a=b\"",
            ),
            ("place = { needs = [] }", Some(3), "unknown key `needs`"),
            ("database.main = {}", Some(3), "missing key `path`"),
            (
                "place.need = [\"a=b\", \"a b\"]",
                Some(3),
                "`place.need`: `a b` is not a valid label",
            ),
            ("envfile = 1", Some(3), "`env`, `env_file`, "),
            ("env_file = [1]", Some(3), "`env_file`: expected a path"),
            ("env_file = \"no-such.env\"", Some(3), "`env_file`: no-such.env: No such file"),
            ("count = 3", Some(3), "pool"),
            ("ttl = \"1ms\"", Some(3), "`ttl` must be between"),
            ("run = 1", Some(3), "duplicate"),
            ("[", Some(3), "invalid TOML"),
            ("after = [\"a\"", Some(3), "expected `]`"),
            ("size: 2", Some(3), "expected `=`"),
        ] {
            let (line, message) = parse(format!("{good}{more}").as_bytes()).unwrap_err();
            assert!(line == at && message.contains(why), "{more}: {line:?} {message}");
        }
        assert!(parse(b"name = \"\xff\"").unwrap_err().1.contains("UTF-8"));
        let nameless = parse(b"run = [\"/bin/shop\"]").unwrap_err();
        assert_eq!(nameless, (None, "missing key `name`".to_owned()));
    }
}
