//! Converts a service's `environment` and `env_file`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::dotenv;
use crate::draft::Draft;
use crate::error::{Error, Located, Problem};
use crate::interpolate::Variables;
use crate::note::NoteKind;
use crate::source::{Source, load_env};
use crate::text;
use crate::yaml::{Node, Value};

/// A variable whose name ends with one of these is probably a password.
const PASSWORD_ENDINGS: [&str; 7] = ["PASS", "_PWD", "_PW", "TOKEN", "_KEY", "APIKEY", "SALT"];
/// The same for any part of the name.
const PASSWORD_PARTS: [&str; 4] = ["PASSWORD", "PASSWD", "PASSPHRASE", "SECRET"];

/// Maximum number of variables that a service gets from files. No definition can have as many.
const MAX_VARIABLES: usize = 512;

/// An entry of `env_file`.
struct EnvFile {
    node: Node,
    path: PathBuf,
    is_required: bool,
    /// Whether values are taken as they are, with their quotes and `$`.
    is_raw: bool,
}

pub(crate) fn convert(
    service: &mut Node,
    source: &Source<'_>,
    draft: &mut Draft<'_>,
) -> Result<(), Error> {
    let in_file = |located: Located| located.in_file(&source.options.file);
    let own = service.take("environment").map(|node| own(node, source, draft));
    let (own, unset) = own.transpose().map_err(in_file)?.unwrap_or_default();
    let mut files = Vec::new();
    for node in service.take_list("env_file") {
        let file = env_file(node, source, draft).map_err(in_file)?;
        if file.path.exists() {
            files.push(file);
        } else {
            let advice = if file.is_required { "create it and import again" } else { "optional" };
            let why = format!("{} does not exist ({advice})", file.path.display());
            draft.notes.left_out(&file.node, &why);
        }
    }
    let mut all = load(&files, source, &own, draft)?;
    if all.len() > MAX_VARIABLES {
        let problem = Problem::TooLarge(MAX_VARIABLES, "variables in the `env_file` of a service");
        return Err(in_file(Located(service.line, problem)));
    }
    all.retain(|name, _| !unset.contains(name));
    let mut written =
        if refer_to(&files, &all, source, draft) { Variables::new() } else { all.clone() };
    all.extend(own.clone());
    written.extend(own);
    draft.has_passwords |= written.iter().any(|(name, value)| is_password(name, value));
    set(&Vec::from_iter(written), draft).map_err(in_file)?;
    suggest_secrets(&all, draft);
    Ok(())
}

/// Sets the variables that the definition can have. It halves a group that is refused, because each
/// attempt validates the whole definition.
fn set(variables: &[(String, String)], draft: &mut Draft<'_>) -> Result<(), Located> {
    let setting = |(name, value): &(String, String)| {
        (format!("env.{}", toml_key(name)), value.clone().into())
    };
    let outcome = match variables {
        [] => Ok(()),
        _ => draft.try_set_all(&Vec::from_iter(variables.iter().map(setting))),
    };
    draft.check_budget()?;
    match (outcome, variables) {
        (Ok(()), _) => {}
        (Err(why), [(name, _)]) => {
            draft.note(NoteKind::LeftOut, format!("the variable `{name}`: {why}"));
        }
        (Err(_), _) => {
            let (first, second) = variables.split_at(variables.len() / 2);
            set(first, draft)?;
            set(second, draft)?;
        }
    }
    Ok(())
}

/// Returns the variables of `environment`, in its list or its mapping form, and the names that it unsets.
fn own(
    node: Node,
    source: &Source<'_>,
    draft: &mut Draft<'_>,
) -> Result<(Variables, BTreeSet<String>), Located> {
    let mut unset = BTreeSet::new();
    let is_list = !node.is_map();
    let mut variables = Variables::new();
    for (entry, node) in node.into_entries()? {
        let (name, value) = match (entry.split_once('=').filter(|_| is_list), &node.value) {
            (Some((name, value)), _) => (name, Some(value)),
            (None, Value::Null) => (&*entry, source.variables.get(&entry).map(String::as_str)),
            (None, _) => (&*entry, Some(node.text()?)),
        };
        if let Some(value) = value {
            source.budget.spend(value.len(), node.line)?;
            variables.insert(name.to_owned(), value.to_owned());
        } else {
            let message = format!("the variable `{name}` has no value here or in the environment");
            draft.note(NoteKind::LeftOut, message);
            unset.insert(name.to_owned());
        }
    }
    Ok((variables, unset))
}

fn env_file(
    mut node: Node,
    source: &Source<'_>,
    draft: &mut Draft<'_>,
) -> Result<EnvFile, Located> {
    if !node.is_map() {
        let path = source.resolve(node.text()?);
        return Ok(EnvFile { node, path, is_required: true, is_raw: false });
    }
    let path = node.take_text("path")?.ok_or_else(|| node.expected("a file, or have a `path`"))?;
    let is_required = node.take_flag("required")?.unwrap_or(true);
    let is_raw = node.take_text("format")?.is_some_and(|format| format == "raw");
    draft.notes.leftovers(node.clone());
    Ok(EnvFile { node, path: source.resolve(&path), is_required, is_raw })
}

/// Returns the variables that Compose would read from `files`.
fn load(
    files: &[EnvFile],
    source: &Source<'_>,
    own: &Variables,
    draft: &mut Draft<'_>,
) -> Result<Variables, Error> {
    let mut variables = Variables::new();
    if files.is_empty() {
        return Ok(variables);
    }
    let mut overrides = own.clone();
    overrides.extend(source.variables.clone());
    for file in files {
        let spend = |bytes| {
            let spent = source.budget.spend(bytes, file.node.line);
            spent.map_err(|located| located.in_file(&source.options.file))
        };
        if !file.is_raw {
            spend(load_env(&file.path, &overrides, &mut variables, &mut draft.notes)?)?;
            continue;
        }
        let text = text::read(&file.path)?;
        spend(text.len())?;
        for line in text.lines().map(str::trim_start).filter(|line| !line.starts_with('#')) {
            let inherited = || Some((line, overrides.get(line)?.as_str()));
            if let Some((name, value)) = line.split_once('=').or_else(inherited) {
                spend(value.len())?;
                variables.insert(name.to_owned(), value.to_owned());
            }
        }
    }
    Ok(variables)
}

/// Sets `env_file`, provided that `app apply` will read `expected` from it in any environment.
fn refer_to(
    files: &[EnvFile],
    expected: &Variables,
    source: &Source<'_>,
    draft: &mut Draft<'_>,
) -> bool {
    if files.is_empty() {
        return false;
    }
    let mut read = Variables::new();
    let is_read =
        files.iter().all(|it| dotenv::read(&it.path, &Variables::new(), &mut read).is_ok());
    let paths = files.iter().map(|file| source.seen_from_output(&file.path).display().to_string());
    if is_read && read == *expected && draft.try_extend("env_file", paths.collect()).is_ok() {
        let sizes = files.iter().filter_map(|file| file.path.metadata().ok());
        draft.env_file_bytes = sizes.map(|it| it.len() as usize).sum();
        return true;
    }
    let message = "the variables of `env_file` are copied into `env`, because `app apply` would \
                   not read the same values from it";
    draft.note(NoteKind::Changed, message);
    false
}

fn suggest_secrets(variables: &Variables, draft: &mut Draft<'_>) {
    let passwords = variables.iter().filter(|(name, value)| is_password(name, value));
    let names = passwords.map(|(name, _)| name.as_str()).filter(|name| is_bare(name));
    let names: Vec<&str> = names.collect();
    if names.is_empty() {
        return;
    }
    let message = format!(
        "`app show` would print what looks like a password in `{}`: store each with `quorate \
         secret set NAME`, and move it to `secrets`",
        names.join("`, `")
    );
    draft.note(NoteKind::ToDo, message);
    draft.suggest(&format!("secrets = {}", toml::Value::from(names)), "instead of these variables");
}

fn is_password(name: &str, value: &str) -> bool {
    let name = name.to_uppercase();
    let is_named = PASSWORD_ENDINGS.iter().any(|ending| name.ends_with(ending))
        || PASSWORD_PARTS.iter().any(|part| name.contains(part));
    let is_setting = name.ends_with("_FILE") || ["", "true", "false", "yes", "no"].contains(&value);
    let authority = value.split_once("://").and_then(|(_, rest)| rest.split('/').next());
    let user = authority.and_then(|authority| authority.rsplit_once('@'));
    is_named && !is_setting || user.is_some_and(|(user, _)| user.contains(':'))
}

fn is_bare(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

fn toml_key(name: &str) -> String {
    // A quoted value may span lines, which a key may not.
    let table = toml::Table::from_iter([(name.to_owned(), toml::Value::from(0))]);
    table.to_string().trim_end().trim_end_matches(" = 0").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_recognized_by_name_or_inside_a_url() {
        for (name, value, expected) in [
            ("db_password", "x", true),
            ("SECRET_KEY_BASE", "x", true),
            ("DATABASE_URL", "postgres://shop:x@db/shop", true),
            ("DATABASE_URL", "postgres://shop@db:5432/a:b@c", false),
            ("DB_PASSWORD_FILE", "/run/secrets/db", false),
            ("ALLOW_EMPTY_PASSWORD", "yes", false),
            ("KEYBOARD", "de", false),
        ] {
            assert_eq!(is_password(name, value), expected, "{name}={value}");
        }
    }
}
