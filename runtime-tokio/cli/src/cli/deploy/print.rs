//! The text of a deploy's plan, of its end, and of the history.

use std::io::{self, Write};

use quorate_control::protocol::deploy::{DeployDoc, PlanDoc, SettingDoc};
use quorate_core::apps::deploy::{Kind, Phase};
use serde_json::Value;

use crate::cli::app::print::{outcome, plain};
use crate::cli::output::{Output, Show};
use crate::cli::text::utc;

/// Number of hexadecimal digits by which a digest or a commit is shown.
const SHORT_DIGITS: usize = 12;

/// Shortens each long run of hexadecimal digits.
fn abbreviate(text: &str) -> String {
    let is_separator = |char: char| !char.is_ascii_alphanumeric();
    let shorten = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        match word.len() >= 40 && word.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            true => format!("{}{}", &word[..SHORT_DIGITS], &piece[word.len()..]),
            false => piece.to_owned(),
        }
    };
    text.split_inclusive(is_separator).map(shorten).collect()
}

impl Show for PlanDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        for SettingDoc { key, old, new, .. } in &self.changes {
            let is_digest = ["artifact", "image", "files"].iter().any(|it| key.ends_with(it));
            let text = |value: &Value| match is_digest {
                true => abbreviate(&value.to_string()),
                false => value.to_string(),
            };
            for (sign, value) in [('-', old), ('+', new)] {
                value
                    .iter()
                    .try_for_each(|it| writeln!(out, "{sign} {} = {}", plain(key), text(it)))?;
            }
        }
        let name = &self.name;
        match self.method.as_str() {
            "none" => writeln!(out, "nothing to deploy: this version is running"),
            "keep" => writeln!(out, "{name} keeps its version, with the new settings"),
            "overlap" => {
                writeln!(out, "{name} keeps serving until the new version has passed its trial")
            }
            "replace" => {
                let has_files = self.changes.iter().any(|it| it.key == "mounted files");
                let of_files = has_files.then(|| "those whose files have changed".to_owned());
                let all: Vec<String> = self.services.iter().cloned().chain(of_files).collect();
                match all.is_empty() {
                    true => writeln!(out, "the services of {name} keep running"),
                    false => writeln!(
                        out,
                        "{name} replaces only these services: {}",
                        plain(&all.join(", "))
                    ),
                }
            }
            "rolling" => writeln!(out, "the instances of {name} restart in turn"),
            "restart" => writeln!(out, "{name} stops before the new version starts"),
            _ => writeln!(out, "{name} starts with this version"),
        }?;
        self.notes.iter().try_for_each(|note| out.print_note(note))
    }
}

impl Show for DeployDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let DeployDoc { name, number, .. } = self;
        match self.phase {
            Phase::Ready => {
                let site = self.urls.first().map_or_default(|url| format!(" at {url}"));
                writeln!(out, "deploy {number} of {name} is ready{site}")
            }
            // The command's error describes it.
            Phase::Failed | Phase::Replaced => Ok(()),
            _ => writeln!(out, "deploy {number} of {name} has begun, and continues after Ctrl-C"),
        }
    }
}

pub(in crate::cli) fn history(
    name: &str,
    deploys: &[DeployDoc],
    out: &mut Output,
) -> io::Result<()> {
    if deploys.is_empty() {
        return writeln!(out, "{name} has no recorded deploys; its next change begins the history");
    }
    for deploy in deploys {
        let mark = if deploy.current { '*' } else { ' ' };
        let command = match deploy.kind {
            Kind::Deploy => "deploy",
            Kind::Apply => "apply",
            Kind::Rollback => "rollback",
            _ => "found",
        };
        let commit = (!deploy.commit.is_empty()).then(|| format!("commit {}", deploy.commit));
        let author = Some(deploy.author.clone()).filter(|it| !it.is_empty());
        let program = deploy.artifact.clone().or(deploy.image.clone());
        let details: Vec<String> = [program, commit, author].into_iter().flatten().collect();
        let line = format!(
            "{mark}{:>4}  {}  {command:<8}  {:<12}  {}",
            deploy.number,
            utc(deploy.requested_ms),
            outcome(deploy),
            plain(&abbreviate(&details.join("  ")))
        );
        writeln!(out, "{}", line.trim_end())?;
        deploy
            .failure
            .iter()
            .try_for_each(|cause| writeln!(out, "       {}", plain(&cause.why)))?;
    }
    Ok(())
}
