//! The text of a deploy's plan, and of its beginning and end.

use std::io::{self, Write};

use quorate_core::apps::deploy::Phase;
use serde_json::Value;

use crate::client::output::{Output, Show};
use crate::client::text::plain;
use crate::protocol::deploy::{DeployDoc, MethodDoc, PlanDoc, SettingDoc};

/// Number of hexadecimal digits by which a digest or a commit is shown.
const SHORT_DIGITS: usize = 12;

/// Shortens each long run of hexadecimal digits.
pub(super) fn abbreviate(text: &str) -> String {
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
        match self.method {
            MethodDoc::None => writeln!(out, "nothing to deploy: this version is running"),
            MethodDoc::Keep => writeln!(out, "{name} keeps its version, with the new settings"),
            MethodDoc::Overlap => {
                writeln!(out, "{name} keeps serving until the new version has passed its trial")
            }
            MethodDoc::Replace => {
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
            MethodDoc::Rolling => writeln!(out, "the instances of {name} restart in turn"),
            MethodDoc::Restart => writeln!(out, "{name} stops before the new version starts"),
            MethodDoc::Start => writeln!(out, "{name} starts with this version"),
        }?;
        self.notes.iter().try_for_each(|note| out.print_note(note))
    }

    fn messages(&mut self) -> Vec<&mut String> {
        self.notes.iter_mut().collect()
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
