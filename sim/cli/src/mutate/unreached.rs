//! The code that no run enters, by file and line. Every place where a change could be made notes that a run came by, so
//! this takes no build for coverage.

use std::collections::BTreeMap;

use serde_json::json;

use super::hunt::Listened;
use super::workspace::Source;
use crate::failure::Failure;
use crate::print;

/// Prints a line for each file that has such code, and how much there is in all.
pub(super) fn tell(sources: &[Source], listened: &Listened, as_json: bool) -> Result<(), Failure> {
    let (mut all, mut unreached) = (0, 0);
    for source in sources {
        let mut lines: BTreeMap<usize, bool> = BTreeMap::new();
        for mutant in &source.mutants {
            *lines.entry(mutant.line).or_default() |= listened.reaches(mutant.id);
        }
        let missed = lines.iter().filter(|(_, is_reached)| !**is_reached);
        let missed: Vec<usize> = missed.map(|(line, _)| *line).collect();
        (all, unreached) = (all + lines.len(), unreached + missed.len());
        if as_json {
            let file = json!({ "file": source.path, "lines": lines.len(), "unreached": missed });
            print(&file.to_string())?;
        } else if !missed.is_empty() {
            print(&format!("{}: {}", source.path.display(), stretches(&lines)))?;
        }
    }
    if as_json {
        return Ok(());
    }
    let runs = listened.runs();
    print(&format!("none of {runs} runs entered {unreached} of {all} lines that can be changed"))
}

/// The lines that were not reached, those with no reached one between them as one stretch.
fn stretches(lines: &BTreeMap<usize, bool>) -> String {
    let lines: Vec<(usize, bool)> = lines.iter().map(|(line, reached)| (*line, *reached)).collect();
    let told = lines.split(|(_, is_reached)| *is_reached).filter_map(|stretch| match stretch {
        [] => None,
        [(line, _)] => Some(line.to_string()),
        [(first, _), .., (last, _)] => Some(format!("{first}-{last}")),
    });
    told.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_follow_each_other_are_one_stretch() {
        let lines = [(3, false), (4, true), (5, true), (9, false), (10, false), (14, false)];
        assert_eq!(stretches(&lines.into()), "3, 9-14");
    }
}
