//! Finds each setting's value in the flags, the environment, the settings file or its default.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use quorate_control::protocol::Failure;
use toml::{Spanned, Value};

use super::flags::Up;
use super::setting::{Declaration, Kind, Setting};
use super::table::{MIRROR, OF_MIRROR, OF_NODE, WITHOUT_FLAG};

/// The source of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Default,
    File {
        path: PathBuf,
        line: usize,
    },
    /// A flag or an environment variable, by name.
    Given(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File { path, line } => write!(f, "{}:{line}", path.display()),
            Origin::Given(name) => f.write_str(name),
        }
    }
}

/// A setting's name, its value as text, and its source.
pub(super) type Resolved = (String, String, Origin);

/// Resolves settings one at a time, and records the source of each.
pub(super) struct Resolver<'a> {
    up: &'a Up,
    path: &'a Path,
    /// The values in the settings file, with their lines.
    file: BTreeMap<String, (usize, Vec<OsString>)>,
    pub(super) resolved: Vec<Resolved>,
}

fn declarations() -> impl Iterator<Item = &'static Declaration> {
    [OF_NODE, OF_MIRROR, WITHOUT_FLAG].into_iter().flatten()
}

impl<'a> Resolver<'a> {
    /// Fails with a line number if `text`, the settings file at `path`, has an unknown key or a value
    /// of the wrong type.
    pub(super) fn new(up: &'a Up, path: &'a Path, text: &str) -> Result<Resolver<'a>, Failure> {
        // Windows editors may add a byte order mark.
        let text = text.trim_start_matches('\u{feff}');
        let line_of =
            |start: usize| text.bytes().take(start).filter(|byte| *byte == b'\n').count() + 1;
        let invalid = |line: usize, why: &str| {
            Failure::usage(format!("{}:{line}: {}", path.display(), why.replace('\n', " ")))
        };
        let table: BTreeMap<Spanned<String>, Value> = toml::from_str(text).map_err(|error| {
            let line = error.span().map_or(1, |span| line_of(span.start));
            let hint = text.lines().nth(line - 1).and_then(hint).unwrap_or_default();
            invalid(line, &format!("{}{hint}", error.message()))
        })?;
        let mut file = BTreeMap::new();
        for (key, value) in table {
            let line = line_of(key.span().start);
            let name = key.into_inner();
            let Some(setting) = declarations().find(|it| it.name() == name) else {
                let why =
                    format!("unknown field `{name}`: `quorate config show` lists the settings");
                return Err(invalid(line, &why));
            };
            let values = texts(&value, setting.kind)
                .map_err(|why| invalid(line, &format!("{name}: {why}")))?;
            file.insert(name, (line, values));
        }
        Ok(Resolver { up, path, file, resolved: Vec::new() })
    }

    /// Returns the values of the first source that has any.
    fn find(&mut self, setting: &Declaration) -> (Vec<OsString>, Origin) {
        let name = setting.name();
        let variable = setting.variable();
        let set = std::env::var_os(&variable).filter(|value| !value.is_empty());
        let (values, origin) = if let Some(values) = self.up.given.get(&name) {
            let is_command = name == MIRROR.declaration.name();
            let flag = if is_command {
                "mirror serve".to_owned()
            } else {
                format!("--{}", setting.flag())
            };
            (values.clone(), Origin::Given(flag))
        } else if let Some(value) = set {
            let values = match (setting.kind, value.to_str()) {
                (Kind::List, Some(list)) => list.split(',').map(|one| one.trim().into()).collect(),
                _ => vec![value],
            };
            (values, Origin::Given(variable))
        } else if let Some((line, values)) = self.file.get(&name) {
            (values.clone(), Origin::File { path: self.path.to_owned(), line: *line })
        } else {
            (setting.default.map(OsString::from).into_iter().collect(), Origin::Default)
        };
        let shown: Vec<_> = values.iter().map(|it| it.to_string_lossy()).collect();
        self.resolved.push((name, shown.join(", "), origin.clone()));
        (values, origin)
    }

    /// Resolves a setting that may have several values.
    pub(super) fn all<T>(&mut self, setting: &Setting<T>) -> Result<Vec<T>, Failure> {
        let (values, origin) = self.find(&setting.declaration);
        let parse = |value: &OsString| {
            let text = value.to_str().ok_or_else(|| Failure::usage("it is not UTF-8"));
            text.and_then(setting.parse).map_err(|why| {
                let name = setting.declaration.name();
                let value = value.to_string_lossy();
                // In a URL, a password may precede it.
                let shown = value.rsplit_once('@').map_or(&*value, |(_, host)| host);
                Failure::usage(format!("{origin}: {name} `{shown}`: {why}"))
            })
        };
        values.iter().map(parse).collect()
    }

    /// Resolves a setting that has at most one value.
    pub(super) fn optional<T>(&mut self, setting: &Setting<T>) -> Result<Option<T>, Failure> {
        Ok(self.all(setting)?.pop())
    }

    /// Resolves a setting that has a default.
    pub(super) fn one<T>(&mut self, setting: &Setting<T>) -> Result<T, Failure> {
        Ok(self.optional(setting)?.expect("the setting has a default"))
    }

    /// Resolves a path, which need not be UTF-8.
    pub(super) fn path(&mut self, setting: &Setting<PathBuf>) -> Option<PathBuf> {
        let (mut values, origin) = self.find(&setting.declaration);
        match origin {
            Origin::File { path, .. } => values.pop().map(|name| path.with_file_name(name)),
            _ => values.pop().map(PathBuf::from),
        }
    }

    /// Returns the source of the setting that was resolved last.
    pub(super) fn origin(&self) -> Origin {
        self.resolved.last().map_or(Origin::Default, |(_, _, origin)| origin.clone())
    }
}

/// Returns a value of the settings file in the form that a flag would have.
fn texts(value: &Value, kind: Kind) -> Result<Vec<OsString>, &'static str> {
    match (value, kind) {
        (Value::Array(values), Kind::List) => values
            .iter()
            .map(|it| texts(it, Kind::Single))
            .collect::<Result<Vec<_>, _>>()
            .map(|all| all.concat()),
        (Value::String(text), _) => Ok(vec![text.into()]),
        (Value::Boolean(_), Kind::Switch) | (Value::Integer(_), Kind::Single) => {
            Ok(vec![value.to_string().into()])
        }
        (_, Kind::Switch) => Err("expected `true` or `false`"),
        (_, Kind::List) => Err("expected a list of strings"),
        _ => Err("expected a string"),
    }
}

/// Returns a hint for a line that failed to parse: the quoted form of an unquoted value, or the
/// valid values of a boolean.
fn hint(line: &str) -> Option<String> {
    let (name, value) = line.split_once('=')?;
    let name = name.trim();
    let value = value.split('#').next()?.trim();
    if declarations().any(|it| it.kind == Kind::Switch && it.name() == name) {
        return Some("; expected `true` or `false`".to_owned());
    }
    let is_bare = !value.is_empty() && !value.contains(['"', '\'', '[', '{']);
    // A URL or an unknown setting may hold a password.
    let is_public = declarations().any(|it| it.name() == name) && !value.contains(['@', '?']);
    let value = if is_public { value } else { "..." };
    is_bare.then(|| format!("; strings need quotes: {name} = \"{value}\""))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_template_has_every_setting() {
        for setting in super::declarations() {
            let line = format!("\n# {} = ", setting.name());
            assert!(include_str!("quorate.toml").contains(&line), "{line}");
        }
    }
}
