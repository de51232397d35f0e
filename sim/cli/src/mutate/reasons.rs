//! The reasons file: mutants that need not be detected, such as one that disables an optimization
//! or breaks a tie differently.
//!
//! Each line has four tab-separated fields: the source path, the text of the mutated line, the
//! change as the report describes it, and the reason why no user is affected. Lines that start with
//! `#` are comments. Listed mutants are still tested. An entry is stale, and must be removed, if
//! its mutant is detected or no longer exists.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::again::MutantKey;
use super::hunt::Verdict;
use super::workspace::Source;
use crate::failure::{Code, Failure};

/// The parsed reasons file; see the [module documentation](self).
#[derive(Clone, Debug, Default)]
pub(super) struct Reasons {
    why: BTreeMap<(PathBuf, String, String), String>,
}

impl Reasons {
    pub(super) fn read(file: &Path) -> Result<Reasons, Failure> {
        let text = fs::read_to_string(file).map_err(|error| {
            Failure::new(Code::NotFound, format!("{}: {error}", file.display()))
        })?;
        let mut why = BTreeMap::new();
        let is_row = |line: &str| !line.is_empty() && !line.starts_with('#');
        for (at, line) in text.lines().enumerate().filter(|(_, line)| is_row(line)) {
            let parts: Vec<&str> = line.split('\t').collect();
            let [path, line, change, reason] = parts[..] else {
                let text = "a path, a source line, a change and a reason, separated by tabs";
                let text = format!("{}:{}: expected {text}", file.display(), at + 1);
                return Err(Failure::new(Code::Usage, text));
            };
            let key = (path.into(), line.to_owned(), change.to_owned());
            why.insert(key, reason.to_owned());
        }
        Ok(Reasons { why })
    }

    /// Changes the verdict of each listed, undetected mutant to `Excused`. Returns the stale
    /// entries for `sources`.
    pub(super) fn excuse(
        mut self,
        sources: &[Source],
        verdicts: &mut BTreeMap<u32, Verdict>,
    ) -> Vec<String> {
        let mut used = BTreeMap::new();
        for (id, MutantKey { path, line, change, .. }) in super::again::mutant_keys(sources) {
            let key = (path, line, change);
            let Some(why) = self.why.get(&key) else { continue };
            let verdict = verdicts.get_mut(&id);
            let is_found = verdict.as_ref().is_some_and(|it| it.is_found());
            if let Some(verdict) = verdict.filter(|_| !is_found) {
                *verdict = Verdict::Excused { why: why.clone() };
            }
            // Two mutants of one line can share a key. The entry is stale only if both are
            // detected.
            *used.entry(key).or_insert(true) &= is_found;
        }
        let here = |path: &PathBuf| sources.iter().any(|source| source.path == *path);
        self.why.retain(|key, _| here(&key.0) && used.get(key).copied().unwrap_or(true));
        self.why
            .into_keys()
            .map(|(path, line, change)| format!("{}: {change} in `{line}`", path.display()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_without_its_four_parts_is_refused() {
        let file = std::env::temp_dir().join(format!("reasons-{}", std::process::id()));
        let read = |text: &str| {
            fs::write(&file, text).expect("a file can be written");
            let read = Reasons::read(&file);
            fs::remove_file(&file).expect("the block index is in range");
            read.map(|reasons| reasons.why.len()).map_err(|failure| format!("{failure:?}"))
        };
        assert_eq!(read("# Equals\n\na.rs\ta < b\t`a < b` with `<=`\tequals\n\n"), Ok(1));
        let error = read("a.rs\ta < b\n").expect_err("two of the four fields are missing");
        assert!(error.contains(":1: ") && error.contains("separated by tabs"), "{error}");
    }
}
