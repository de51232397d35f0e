//! The reasons for `--unreached`: why some branches of a function are not reached.
//!
//! A paragraph begins with its reason, in lines that start with `#`. Each other line has a source path and
//! the names of functions. `name*3` covers three branches, so a new one is not excused with the old ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::failure::{Code, Failure};

/// The number of unreached branches that have a reason, by file and function.
#[derive(Debug, Default)]
pub(super) struct Exemptions(BTreeMap<PathBuf, BTreeMap<String, usize>>);

/// How the list differs from one file's unreached branches, in the list's notation.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Difference {
    pub(super) unexplained: Vec<String>,
    pub(super) stale: Vec<String>,
}

impl Exemptions {
    pub(super) fn read(file: &Path) -> Result<Exemptions, Failure> {
        let text = std::fs::read_to_string(file).map_err(|error| {
            Failure::new(Code::NotFound, format!("{}: {error}", file.display()))
        })?;
        Exemptions::parse(&text)
            .map_err(|why| Failure::new(Code::Usage, format!("{}:{why}", file.display())))
    }

    fn parse(text: &str) -> Result<Exemptions, String> {
        let mut all = Exemptions::default();
        let mut has_reason = false;
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            let mut words = line.split_whitespace();
            let Some(path) = words.next().filter(|word| !word.starts_with('#')) else {
                has_reason = !line.trim().is_empty();
                continue;
            };
            if !has_reason {
                return Err(format!("{number}: begin the paragraph with `#` and its reason"));
            }
            for word in words {
                let (name, count) = word.split_once('*').unwrap_or((word, "1"));
                let count: u16 = count
                    .parse()
                    .map_err(|_| format!("{number}: `{word}` must look like `poll*2`"))?;
                *all.0.entry(path.into()).or_default().entry(name.into()).or_default() +=
                    usize::from(count);
            }
        }
        Ok(all)
    }

    /// `unreached` has the function of each unreached branch in the file `path`.
    pub(super) fn compare(&self, path: &Path, unreached: &[&str]) -> Difference {
        let mut unused = self.0.get(path).cloned().unwrap_or_default();
        let mut unexplained = BTreeMap::new();
        for function in unreached {
            match unused.get_mut(*function) {
                Some(count @ 1..) => *count -= 1,
                _ => *unexplained.entry((*function).to_owned()).or_default() += 1,
            }
        }
        Difference { unexplained: notation(unexplained), stale: notation(unused) }
    }
}

fn notation(counts: BTreeMap<String, usize>) -> Vec<String> {
    let word = |(name, count)| match count {
        0 => None,
        1 => Some(name),
        _ => Some(format!("{name}*{count}")),
    };
    counts.into_iter().filter_map(word).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_covers_only_its_number_of_branches() {
        let list =
            Exemptions::parse("\u{feff}# One.\r\na.rs f g*3\r\n\r\n# Two.\r\na.rs f\r\n").unwrap();
        let found = list.compare(Path::new("a.rs"), &["f", "f", "f", "g", "h"]);
        assert_eq!(found.unexplained, ["f", "h"]);
        assert_eq!(found.stale, ["g*2"]);
        assert_eq!(list.compare(Path::new("b.rs"), &[]), Difference::default());
    }

    #[test]
    fn an_entry_needs_a_reason_and_a_valid_count() {
        assert!(Exemptions::parse("# One.\n\na.rs f").unwrap_err().starts_with("3: begin"));
        assert!(Exemptions::parse("# One.\na.rs f*x").unwrap_err().starts_with("2: `f*x`"));
    }
}
