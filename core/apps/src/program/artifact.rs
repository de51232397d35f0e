//! The setting `artifact`, and the paths that a definition can name only indirectly because they
//! differ between nodes.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::definition::{ARTIFACT_TIMEOUT_MS, Definition};
use crate::record::App;
use crate::values::{Name, ValidationError};

/// The prefix of the artifacts' names. 0.3.0 has stored them in the clear, under these keys of the main store.
pub const ARTIFACTS: &str = ".quorate/artifact/";
/// The prefix of the keys under which the main store has encrypted artifacts. 0.3.0 neither reads nor
/// deletes them.
pub const ENCRYPTED_ARTIFACTS: &str = ".quorate/encrypted-artifact/";
/// The feature of the nodes that can decrypt an artifact.
pub const ENCRYPTION: &str = "encrypted-artifacts";
/// The beginning of the `artifact` of a definition whose files have been uploaded.
pub const DIGEST_PREFIX: &str = "blake3:";
/// How a reference to the path of a directory or a database begins.
const PATH_VARIABLES: [&str; 3] = ["${QUORATE_FILES_", "${QUORATE_DATABASE_", "${QUORATE_VOLUME_"];

/// Returns the prefix of the names of an application's artifacts. The digest follows it.
#[must_use]
pub fn key_prefix(app: &Name) -> String {
    format!("{ARTIFACTS}{app}/")
}

/// Returns the keys to delete among an application's `stored` artifacts, each of which comes with the
/// time of its upload. Only those that the definitions use are `needed`. A later upload may belong to
/// an `apply` that is still in progress, so it is kept for as long as that can take.
#[doc(hidden)]
#[must_use]
pub fn obsolete<'a>(stored: &'a [(String, u64)], needed: &[String], now_ms: u64) -> Vec<&'a str> {
    let is_needed = |(key, _): &&(String, u64)| needed.contains(key);
    let oldest_ms = stored.iter().filter(is_needed).map(|(_, at_ms)| *at_ms).min();
    let is_old = |(_, at_ms): &&(String, u64)| {
        let is_replaced = needed.len() != 1 && oldest_ms.is_some_and(|oldest| *at_ms < oldest);
        needed.is_empty() || is_replaced || now_ms.saturating_sub(*at_ms) > 2 * ARTIFACT_TIMEOUT_MS
    };
    stored.iter().filter(|it| !is_needed(it) && is_old(it)).map(|(key, _)| key.as_str()).collect()
}

/// Returns whether a file only keeps its empty directory in version control.
#[doc(hidden)]
#[must_use]
pub fn is_placeholder(name: &str) -> bool {
    [".gitignore", ".gitkeep", ".keep"].contains(&name)
}

/// Returns whether a file or directory that a program writes into its artifact has no data by convention.
#[doc(hidden)]
#[must_use]
pub fn is_disposable(name: &str) -> bool {
    let names = ["__pycache__", ".cache", ".next", "cache", "log", "logs", "node_modules", "tmp"];
    names.contains(&name) || [".lock", ".log", ".pid", ".tmp"].iter().any(|it| name.ends_with(it))
}

/// Returns the arguments of a command, each with whether it has a variable to replace. A script is left
/// to its shell, which has its own rules for quoting. That is an argument with a space, unless it is a
/// path or an option that begins with the variable.
fn arguments(words: &[String]) -> impl Iterator<Item = (&String, bool)> {
    words.iter().enumerate().map(|(index, word)| {
        let Some(at) = PATH_VARIABLES.iter().filter_map(|name| word.find(name)).min() else {
            return (word, false);
        };
        let is_flag = |it: &String| it.starts_with('-') && !it.starts_with("--");
        let follows_c = words[..index].last().is_some_and(|it| is_flag(it) && it.ends_with('c'));
        let is_option = word.starts_with('-') && !word[..at].contains(char::is_whitespace);
        let is_path = (at == 0 || is_option) && !follows_c;
        (word, is_path || !word.contains(char::is_whitespace))
    })
}

/// Replaces the paths of databases and directories in a command's arguments with those in `variables`.
#[must_use]
pub fn expand(words: &[String], variables: &BTreeMap<String, String>) -> Vec<String> {
    let expand = |(word, has_variable): (&String, bool)| {
        let own = variables.iter().filter(|(name, _)| has_variable && name.starts_with("QUORATE_"));
        own.fold(word.clone(), |word, (name, value)| word.replace(&format!("${{{name}}}"), value))
    };
    arguments(words).map(expand).collect()
}

/// Replaces the paths of databases and directories in a value of `env` with those in `variables`.
#[doc(hidden)]
#[must_use]
pub fn expand_value(value: &str, variables: &BTreeMap<String, String>) -> String {
    let is_path = |name: &str| PATH_VARIABLES.iter().any(|it| name.starts_with(&it[2..]));
    let paths = variables.iter().filter(|(name, _)| is_path(name));
    paths.fold(value.into(), |value, (name, path)| value.replace(&format!("${{{name}}}"), path))
}

fn has_path_variable(value: &str) -> bool {
    PATH_VARIABLES.iter().any(|name| value.contains(name))
}

impl Definition {
    /// Returns the hash of the uploaded artifact, in hexadecimal digits.
    #[must_use]
    pub fn artifact_digest(&self) -> Option<&str> {
        let digest = self.artifact.as_ref()?.strip_prefix(DIGEST_PREFIX)?;
        let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        (digest.len() == 64 && digest.bytes().all(is_digit)).then_some(digest)
    }

    /// Returns the paths in the artifact that lead to the program's data, with the directories first.
    #[doc(hidden)]
    pub fn linked_paths(&self) -> impl Iterator<Item = &str> {
        let directories = self.files.iter().chain(self.volume.values().map(|it| &it.path));
        let paths = directories.chain(self.own_databases().map(|(_, it)| &it.path));
        paths.map(String::as_str).filter(|path| !path.starts_with('/'))
    }

    /// Returns whether the nodes must confirm that they can run this before it replaces `current`. A
    /// definition that version 0.1 accepts is never checked, since its program may be installed later.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_staging(&self, current: Option<&App>) -> bool {
        let has_other_commands =
            |app: &&App| app.definition.run != self.run || app.definition.release != self.release;
        let interrupts = current.filter(has_other_commands).is_some_and(App::runs);
        self.artifact.is_some()
            || self.stack.is_some()
            || (interrupts && self.deploy_setting().is_some())
    }

    /// Returns the definition for a node that has extracted its artifact into `directory`. Relative
    /// paths of programs begin there, and it is the default working directory.
    #[must_use]
    pub fn located_at(&self, directory: &str) -> Definition {
        let mut located = Definition { artifact: None, ..self.clone() };
        located.dir.get_or_insert_with(|| directory.into());
        let hooks = located.hooks.iter_mut();
        let hooks =
            hooks.flat_map(|it| [&mut it.before_move, &mut it.after_move, &mut it.misplaced]);
        let commands = [&mut located.run, &mut located.release].into_iter().chain(hooks);
        let commands = commands.chain(located.health.values_mut().map(|check| &mut check.run));
        let commands = commands.chain(located.job.values_mut().map(|job| &mut job.run));
        for program in commands.filter_map(|words| words.first_mut()) {
            if program.contains('/') && !program.starts_with('/') {
                *program = format!("{directory}/{}", program.trim_start_matches("./"));
            }
        }
        located
    }

    pub(crate) fn has_variables(&self) -> bool {
        arguments(&self.run).any(|(_, has_variable)| has_variable)
            || self.env.values().any(|value| has_path_variable(value))
    }

    /// Checks that each path variable in a command or in `env` names a database or a directory. Otherwise the program
    /// would keep its data in a directory of that name, which is not replicated.
    pub(crate) fn check_variables(&self) -> Result<(), ValidationError> {
        let known = self.path_variables();
        // Version 0.1 has accepted a variable without braces.
        let is_strict = self.deploy_setting().is_some();
        for (name, value) in &self.env {
            // The value may come from `env_file`, so the error names only the variable.
            if let Some(problem) = find_problem(&expand_value(value, &known), is_strict) {
                let subject = format!("a path in the value of `{}`", name.escape_debug());
                return Err(bad_path(&subject, problem));
            }
        }
        let mut commands =
            [&self.run, &self.release].into_iter().chain(self.job.values().map(|it| &it.run));
        commands.try_for_each(|words| check_arguments(&expand(words, &known), is_strict))
    }

    /// Checks the path variables of a command that is to run beside the program.
    ///
    /// # Errors
    ///
    /// One would not be replaced, so the command would use a stray file.
    #[doc(hidden)]
    pub fn check_command(&self, words: &[String]) -> Result<(), ValidationError> {
        check_arguments(&expand(words, &self.path_variables()), true)
    }

    fn path_variables(&self) -> BTreeMap<String, String> {
        let database = |name: &Name| name.as_str().to_uppercase().replace('-', "_");
        let databases = self.database.keys().map(|it| format!("QUORATE_DATABASE_{}", database(it)));
        let files = (1..=self.files.len()).map(|number| format!("QUORATE_FILES_{number}"));
        let volumes = self.volume.keys().map(crate::definition::volumes::variable);
        databases.chain(files).chain(volumes).map(|name| (name, String::new())).collect()
    }
}

fn check_arguments(words: &[String], needs_braces: bool) -> Result<(), ValidationError> {
    let is_single_word = |index: usize| {
        !words[index].contains(char::is_whitespace)
            && words[..index].last().is_none_or(|it| it != "-c")
    };
    let mut checked = arguments(words)
        .enumerate()
        .filter(|(index, (_, has_variable))| *has_variable || is_single_word(*index));
    checked.try_for_each(|(_, (word, _))| match find_problem(word, needs_braces) {
        Some(problem) => Err(bad_path(&format!("`{}`", word.escape_debug()), problem)),
        None => Ok(()),
    })
}

/// Returns what is wrong with a path variable that is left in an expanded text.
fn find_problem(text: &str, needs_braces: bool) -> Option<&'static str> {
    let lacks_braces = PATH_VARIABLES.iter().any(|it| text.contains(&it.replace('{', "")));
    if has_path_variable(text) {
        return Some("names no entry of `files`, `database` or `volume`");
    }
    (needs_braces && lacks_braces && !text.contains(char::is_whitespace)).then_some("needs braces")
}

fn bad_path(subject: &str, problem: &str) -> ValidationError {
    ValidationError(format!(
        "{subject} {problem}: the first directory is ${{QUORATE_FILES_1}}, `database.main` is \
         ${{QUORATE_DATABASE_MAIN}}, and `volume.data` is ${{QUORATE_VOLUME_DATA}}"
    ))
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    fn read(settings: &str) -> Definition {
        serde_json::from_str(&format!(r#"{{"name":"a",{settings}}}"#)).unwrap()
    }

    #[test]
    fn a_relative_program_is_in_the_artifact() {
        let definition = read(r#""artifact":"x","run":["./bin/a","./b"],"release":["sh","m"]"#);
        assert_eq!(definition.check(), Ok(()));
        let located = definition.located_at("/d");
        assert_eq!([located.run.join(" "), located.release.join(" ")], ["/d/bin/a ./b", "sh m"]);
        assert_eq!(located.dir.as_deref(), Some("/d"));
        assert!(read(r#""run":["./bin/a"]"#).check().is_err());
        assert!(read(r#""artifact":"x","image":"y""#).check().is_err());
    }

    #[test]
    fn the_upload_of_a_concurrent_apply_is_not_deleted() {
        let stored = [("old", 1), ("previous", 2), ("other", 3), ("current", 4)];
        let stored = stored.map(|(key, at_ms)| (key.to_string(), at_ms));
        let needed = ["current", "previous"].map(String::from);
        assert_eq!(obsolete(&stored, &needed, 5), ["old"]);
        assert_eq!(obsolete(&stored, &needed, u64::MAX), ["old", "other"]);
        assert_eq!(obsolete(&stored[2..], &needed[..1], 5), [""; 0], "two first versions");
        assert_eq!(obsolete(&stored, &[], 5).len(), 4, "the application was removed");
    }

    #[test]
    fn a_bad_path_in_a_variable_is_refused_without_quoting_its_value() {
        let definition = read(r#""run":["a"],"env":{"URL":"hunter2@${QUORATE_FILES_2}"}"#);
        let ValidationError(message) = definition.check_variables().unwrap_err();
        assert!(message.contains("`URL` names no entry") && !message.contains("hunter2"));
    }

    #[test]
    fn variables_are_replaced_in_arguments_but_not_in_scripts() {
        let variables = [("QUORATE_FILES_1".to_string(), "/a b".to_string())].into();
        let words = ["--dir=${QUORATE_FILES_1}/x", "cd \"${QUORATE_FILES_1}\""].map(String::from);
        assert_eq!(expand(&words, &variables), ["--dir=/a b/x", &words[1]]);
        let words = ["${QUORATE_FILES_1}/c d", "-c", "${QUORATE_FILES_1}/c d"].map(String::from);
        assert_eq!(expand(&words, &variables), ["/a b/c d", "-c", &words[2]]);
        let mistyped = read(r#""run":["a","${QUORATE_FILES_2}"],"files":["d"]"#);
        assert!(mistyped.check_variables().unwrap_err().0.contains("names no entry"));
        let check = |word: &str| mistyped.check_command(&["ls".into(), word.into()]).is_ok();
        let words =
            ["${QUORATE_FILES_1}", "cd $QUORATE_FILES_1", "${QUORATE_FILES_2}", "$QUORATE_FILES_1"];
        assert_eq!(words.map(check), [true, true, false, false]);
    }
}
