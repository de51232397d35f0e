//! Saves the undetected mutants for `mutate --again`, which checks whether a new test detects them.
//!
//! A mutant is identified by its file, the text of its line and its change, so it is still
//! recognized after lines have moved.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::derive::Mutant;
use super::hunt::Verdict;
use super::workspace::Source;
use crate::failure::{Code, Failure};

const FILE: &str = "unseen.json";

/// Identifies a mutant independently of its line number. `nth` counts earlier mutants with the same
/// line text and change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct MutantKey {
    pub(super) path: PathBuf,
    pub(super) line: String,
    pub(super) change: String,
    nth: usize,
}

/// The mutants that were neither detected nor excused.
#[derive(Clone, Debug)]
pub(super) struct Unseen {
    file: PathBuf,
    known: BTreeSet<MutantKey>,
}

impl Unseen {
    /// Loads the set saved in `folder`. A missing or invalid file gives an empty set.
    pub(super) fn load(folder: &Path) -> Unseen {
        let file = folder.join(FILE);
        let text = std::fs::read(&file).unwrap_or_default();
        Unseen { file, known: serde_json::from_slice(&text).unwrap_or_default() }
    }

    /// Returns the current IDs of the saved mutants that occur in `sources`.
    pub(super) fn ids_in(&self, sources: &[Source]) -> Result<BTreeSet<u32>, Failure> {
        let left = mutant_keys(sources).filter(|(_, key)| self.known.contains(key));
        let here: BTreeSet<u32> = left.map(|(id, _)| id).collect();
        if here.is_empty() {
            let text = "the previous invocation left no undetected mutants in these files: run without `--again`";
            return Err(Failure::new(Code::NotFound, text));
        }
        Ok(here)
    }

    /// Saves the mutants that are now undetected. With `--again`, also retains saved mutants that
    /// were not tested this time.
    pub(super) fn update(
        &mut self,
        sources: &[Source],
        verdicts: &BTreeMap<u32, Verdict>,
        is_again: bool,
    ) -> Result<(), Failure> {
        if !is_again {
            self.known.clear();
        }
        for (id, key) in mutant_keys(sources) {
            match verdicts.get(&id) {
                Some(Verdict::Unseen { .. } | Verdict::Same { .. } | Verdict::Unreached) => {
                    self.known.insert(key);
                }
                Some(_) => _ = self.known.remove(&key),
                None => {}
            }
        }
        crate::write(&self.file, &serde_json::to_string(&self.known).unwrap_or_default())
    }
}

/// Returns the ID and the stable key of every mutant in `sources`.
pub(super) fn mutant_keys(sources: &[Source]) -> impl Iterator<Item = (u32, MutantKey)> {
    sources.iter().flat_map(|source| known(&source.path, &source.text, &source.mutants))
}

/// Returns the ID and the stable key of every mutant in one file.
fn known(path: &Path, text: &str, mutants: &[Mutant]) -> Vec<(u32, MutantKey)> {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let mut before: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    let mut all = Vec::new();
    for mutant in mutants {
        let line = lines.get(mutant.line - 1).copied().unwrap_or_default();
        let before = before.entry((line, &mutant.change)).or_default();
        let (path, line, change) = (path.to_owned(), line.to_owned(), mutant.change.clone());
        all.push((mutant.id, MutantKey { path, line, change, nth: *before }));
        *before += 1;
    }
    all
}

#[cfg(test)]
mod tests {
    use super::super::derive::instrument;
    use super::*;

    #[test]
    fn a_mutant_keeps_its_key_when_lines_move() {
        let of = |text: &str| {
            let woven = instrument(text, "m", 1, &BTreeSet::new()).expect("the source parses");
            let all = known(Path::new("a.rs"), text, &woven.mutants);
            all.into_iter().map(|(_, key)| key).collect::<Vec<_>>()
        };
        let line = "fn f() -> T { a == b; a == b }";
        let (before, moved) = (of(line), of(&format!("fn g() -> T {{ c < d }}\n    {line}")));
        assert!(before.len() == 2 && before[0] != before[1], "{before:?}");
        assert_eq!(moved[moved.len() - 2..], before);
        assert_ne!(of("fn f() -> T { a == c; a == b }"), before);
    }
}
