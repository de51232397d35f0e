//! The results of mutation testing: as text, as JSON lines, and as an HTML page of the source.

use std::fmt::{self, Write as _};
use std::path::{Path, PathBuf};

use quorate_sim::picture::escaped;
use serde_json::json;

use super::derive::Mutant;
use super::hunt::Verdict;

const STYLE: &str = include_str!("page.css");
const LEGEND: &str = "<ul class=\"legend\"><li class=\"unseen\">a mutant was not detected<li class=\"same\">a \
     mutant had no effect<li class=\"unreached\">a mutant was not reached<li class=\"found\">all \
     mutants were detected</ul><p>Click a coloured line to show its mutants.</p>";

/// The results of mutation testing for a program.
#[derive(Clone, Debug)]
pub(super) struct Report {
    pub(super) files: Vec<File>,
    /// Names of the program's scenarios, by index.
    pub(super) names: Vec<&'static str>,
}

/// A source file and its tested mutants, in source order.
#[derive(Clone, Debug)]
pub(super) struct File {
    pub(super) path: PathBuf,
    pub(super) text: String,
    pub(super) tried: Vec<TestedMutant>,
}

/// A tested mutant and its verdict.
#[derive(Clone, Debug)]
pub(super) struct TestedMutant {
    pub(super) mutant: Mutant,
    pub(super) verdict: Verdict,
}

/// Number of mutants with each verdict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Count {
    found: usize,
    unseen: usize,
    /// Undetected mutants that the reasons file lists as harmless.
    excused: usize,
    same: usize,
    unreached: usize,
}

impl Count {
    fn of<'a>(tried: impl IntoIterator<Item = &'a TestedMutant>) -> Count {
        let mut count = Count::default();
        for TestedMutant { verdict, .. } in tried {
            *match verdict {
                Verdict::Found { .. } | Verdict::Tested { .. } => &mut count.found,
                Verdict::Unseen { .. } => &mut count.unseen,
                Verdict::Excused { .. } => &mut count.excused,
                Verdict::Same { .. } => &mut count.same,
                Verdict::Unreached => &mut count.unreached,
            } += 1;
        }
        count
    }

    /// Returns the percentage of behaviour-changing mutants that were detected.
    fn detected_percentage(self) -> String {
        match self.found + self.unseen {
            0 => "-".to_owned(),
            all => format!("{} %", self.found * 100 / all),
        }
    }
}

/// Returns the directory of the package that has this source file.
pub(super) fn package(file: &Path) -> PathBuf {
    file.iter().take_while(|part| *part != "src").collect()
}

impl Report {
    /// Returns a line with the score of each package. Only excused mutants are left out of it, since
    /// one that changes no trace may do harm in a run that was not tried.
    pub(super) fn packages(&self) -> impl Iterator<Item = String> {
        self.files.chunk_by(|a, b| package(&a.path) == package(&b.path)).map(|files| {
            let Count { found, unseen, excused, same, unreached } =
                Count::of(files.iter().flat_map(|file| &file.tried));
            let all = found + unseen + same + unreached;
            format!(
                "{}: {found} of {all} mutants were detected ({} %); unseen: {unseen}; no effect: {same}; \
                 not reached: {unreached}; excused, and not counted: {excused}",
                package(&files[0].path).display(),
                (found * 100).checked_div(all).unwrap_or(100)
            )
        })
    }

    fn tried(&self) -> impl Iterator<Item = (&File, &TestedMutant)> {
        self.files.iter().flat_map(|file| file.tried.iter().map(move |tried| (file, tried)))
    }

    /// Describes a verdict in one phrase.
    fn describe(&self, verdict: &Verdict) -> String {
        let name = |scenario: &usize| self.names.get(*scenario).copied().unwrap_or_default();
        match verdict {
            Verdict::Found { scenario, seed, how, .. } => {
                format!("found by seed {seed} of {}: {how}", name(scenario))
            }
            Verdict::Tested { how } => format!("found by {how}"),
            Verdict::Unseen { scenario, seed, runs, instead } => {
                let scenario = name(scenario);
                format!("not found in {runs} runs; seed {seed} of {scenario} has {instead}")
            }
            Verdict::Excused { why } => format!("need not be detected: {why}"),
            Verdict::Same { runs } => format!("no effect on the trace in {runs} runs"),
            Verdict::Unreached => "no run reaches it".to_owned(),
        }
    }

    /// Returns one JSON document per mutant, followed by one with the totals.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines: Vec<String> = self
            .tried()
            .map(|(file, TestedMutant { mutant, verdict })| {
                let (scenario, seed) = match verdict {
                    Verdict::Found { scenario, seed, .. }
                    | Verdict::Unseen { scenario, seed, .. } => {
                        (self.names.get(*scenario).copied(), Some(*seed))
                    }
                    Verdict::Tested { .. }
                    | Verdict::Excused { .. }
                    | Verdict::Same { .. }
                    | Verdict::Unreached => (None, None),
                };
                let failure = match verdict {
                    Verdict::Found { how, .. } | Verdict::Tested { how } => Some(how),
                    _ => None,
                };
                let instead = match verdict {
                    Verdict::Unseen { instead, .. } => Some(instead),
                    _ => None,
                };
                json!({
                    "file": file.path, "line": mutant.line, "column": mutant.column,
                    "change": mutant.change, "verdict": verdict_name(verdict), "scenario": scenario,
                    "seed": seed, "failure": failure, "instead": instead,
                })
                .to_string()
            })
            .collect();
        let Count { found, unseen, excused, same, unreached } =
            Count::of(self.tried().map(|(_, tried)| tried));
        let all = json!({
            "found": found, "unseen": unseen, "excused": excused, "same": same, "unreached": unreached,
        });
        lines.push(all.to_string());
        lines
    }

    /// Renders the source as an HTML page. Each line expands to list its mutants; lines with
    /// undetected mutants start expanded.
    pub(super) fn page(&self) -> String {
        let all = Count::of(self.tried().map(|(_, tried)| tried));
        let mut page = format!(
            "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" \
             content=\"width=device-width\"><title>Mutation testing \
             report</title><style>{STYLE}</style><h1>Mutation testing \
             report</h1><p>{}</p>{LEGEND}<table><tr><th>file<th>found<th>unseen<th>same<th>not \
             reached<th></tr>",
            escaped(&all.to_string())
        );
        let files = || self.files.iter().filter(|file| !file.tried.is_empty()).enumerate();
        for (n, file) in files() {
            let count = Count::of(&file.tried);
            let Count { found, unseen, same, unreached, .. } = count;
            let _ = write!(
                page,
                "<tr><td><a href=\"#f{n}\">{}</a><td>{found}<td>{unseen}<td>{same}<td>{unreached}\
                 <td>{}</tr>",
                escaped(&file.path.display().to_string()),
                count.detected_percentage()
            );
        }
        page += "</table>";
        for (n, file) in files() {
            let name = escaped(&file.path.display().to_string());
            let _ = write!(page, "<h2 id=\"f{n}\">{name}</h2><div class=\"source\">");
            for (number, line) in (1..).zip(file.text.lines()) {
                self.line(&mut page, file, number, line);
            }
            page += "</div>";
        }
        page
    }

    fn line(&self, page: &mut String, file: &File, number: usize, line: &str) {
        let here: Vec<&TestedMutant> =
            file.tried.iter().filter(|tried| tried.mutant.line == number).collect();
        let text = escaped(line);
        if here.is_empty() {
            let _ = write!(page, "<div><i>{number}</i><code>{text}</code></div>");
            return;
        }
        let count = Count::of(here.iter().copied());
        let (class, opened) = match count {
            Count { unseen: 1.., .. } => ("unseen", " open"),
            Count { excused: 1.., .. } | Count { same: 1.., .. } => ("same", ""),
            Count { unreached: 1.., .. } => ("unreached", ""),
            _ => ("found", ""),
        };
        let _ = write!(
            page,
            "<details class=\"{class}\"{opened}><summary><i>{number}</i><code>{text}</code></summary><ul>"
        );
        for TestedMutant { mutant, verdict } in here {
            let _ = write!(
                page,
                "<li class=\"{}\">column {}: {} <span>{}</span>",
                verdict_name(verdict),
                mutant.column,
                escaped(&mutant.change),
                escaped(&self.describe(verdict))
            );
        }
        page.push_str("</ul></details>");
    }
}

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Count { found, unseen, excused, same, unreached } = self;
        write!(
            f,
            "{found} of {} behaviour-changing mutants were detected ({}); no effect: {same}; not reached: {unreached}",
            found + unseen,
            self.detected_percentage()
        )?;
        match excused {
            0 => Ok(()),
            _ => write!(f, "; excused by the reasons file: {excused}"),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let wide = |file: &File| file.path.display().to_string().chars().count();
        let width = self.files.iter().map(wide).max().unwrap_or(0);
        writeln!(f, "{:width$}  found  unseen  same  unreached", "")?;
        for file in self.files.iter().filter(|file| !file.tried.is_empty()) {
            let count = Count::of(&file.tried);
            let Count { found, unseen, same, unreached, .. } = count;
            let path = file.path.display().to_string();
            writeln!(
                f,
                "{path:width$}  {found:>5}  {unseen:>6}  {same:>4}  {unreached:>9}  {:>5}",
                count.detected_percentage()
            )?;
        }
        writeln!(f)?;
        // Print the undetected mutants last, so that they stay visible in a terminal.
        for kind in ["unreached", "same", "unseen"] {
            for (file, TestedMutant { mutant, verdict }) in
                self.tried().filter(|(_, it)| verdict_name(&it.verdict) == kind)
            {
                let Mutant { line, column, change, .. } = mutant;
                let path = file.path.display();
                writeln!(f, "{path}:{line}:{column}: {change}: {}", self.describe(verdict))?;
            }
        }
        write!(f, "{}", Count::of(self.tried().map(|(_, tried)| tried)))
    }
}

fn verdict_name(verdict: &Verdict) -> &'static str {
    match verdict {
        Verdict::Found { .. } | Verdict::Tested { .. } => "found",
        Verdict::Unseen { .. } => "unseen",
        Verdict::Excused { .. } => "excused",
        Verdict::Same { .. } => "same",
        Verdict::Unreached => "unreached",
    }
}
