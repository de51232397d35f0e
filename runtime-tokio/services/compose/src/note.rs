//! What the user must know about a conversion.

use std::collections::BTreeSet;
use std::fmt;

use crate::error::{Located, Problem};
use crate::yaml::{Node, Value};

/// Maximum size of the notes of one application, and of those of the whole file, in bytes.
const MAX_NOTES_BYTES: usize = 128 << 10;

/// The kinds of notes, most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum NoteKind {
    /// Data that would be missing after a failover.
    NotReplicated,
    /// A setting or a service that the definitions do not have.
    LeftOut,
    /// Something to do before `app apply`.
    ToDo,
    /// Something that works differently than in Compose.
    Changed,
}

impl NoteKind {
    /// Returns the kind's name in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            NoteKind::NotReplicated => "not_replicated",
            NoteKind::LeftOut => "left_out",
            NoteKind::ToDo => "to_do",
            NoteKind::Changed => "changed",
        }
    }
}

/// A difference between the Compose file and the definitions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Note {
    /// The note's kind.
    pub kind: NoteKind,
    /// One line of text.
    pub message: String,
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = match self.kind {
            NoteKind::NotReplicated => "NOT REPLICATED",
            NoteKind::LeftOut => "left out",
            NoteKind::ToDo => "to do",
            NoteKind::Changed => "changed",
        };
        write!(f, "{label}: {}", self.message)
    }
}

/// The notes of one application, or of the whole file.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    all: Vec<Note>,
    seen: BTreeSet<(NoteKind, String)>,
    bytes: usize,
}

impl Notes {
    pub(crate) fn add(&mut self, kind: NoteKind, message: impl AsRef<str>) {
        // The conversion then fails, so no note is lost silently.
        if self.bytes > MAX_NOTES_BYTES {
            return;
        }
        // A line break would end the comment in the definition.
        let note = Note { kind, message: message.as_ref().replace(char::is_control, "\u{fffd}") };
        if self.seen.insert((kind, note.message.clone())) {
            self.bytes += note.message.len();
            self.all.push(note);
        }
    }

    pub(crate) fn left_out(&mut self, node: &Node, why: &str) {
        self.add(NoteKind::LeftOut, format!("`{}` (line {}): {why}", node.key, node.line));
    }

    /// Reports the keys that remain in `node` after the conversion has taken those that it knows.
    pub(crate) fn leftovers(&mut self, node: Node) {
        for (name, node) in node.into_entries().unwrap_or_default() {
            let is_empty = match &node.value {
                Value::Null => true,
                Value::Text(_) => false,
                Value::List(items) => items.is_empty(),
                Value::Map(entries) => entries.is_empty(),
            };
            if !is_empty && !name.starts_with("x-") {
                self.left_out(&node, advice(&node.key));
            }
        }
    }

    pub(crate) fn unset_variables(&mut self, names: &BTreeSet<String>) {
        for name in names {
            let advice = "set it in the environment or in .env, and import again";
            self.add(NoteKind::ToDo, format!("`${name}` is not set and became empty: {advice}"));
        }
    }

    /// `line` is where the subject of the notes begins.
    pub(crate) fn into_sorted(mut self, line: usize) -> Result<Vec<Note>, Located> {
        if self.bytes > MAX_NOTES_BYTES {
            let unit = "bytes of notes on what cannot be converted";
            return Err(Located(line, Problem::TooLarge(MAX_NOTES_BYTES, unit)));
        }
        self.all.sort_by_key(|note| note.kind);
        Ok(self.all)
    }
}

/// The advice for features that combine several files.
pub(crate) const FLATTEN: &str = "import the output of `docker compose config` instead";

fn advice(key: &str) -> &'static str {
    match key {
        "include" => FLATTEN,
        "cap_add" | "privileged" | "sysctls" | "group_add" | "gpus" | "pid" | "ipc" => {
            "not supported, and the program may fail without it; a systemd `unit` can start such a container"
        }
        "cap_drop" | "read_only" | "security_opt" => {
            "not supported, so the container has the engine's default restrictions"
        }
        "labels" | "deploy.labels" => {
            "not supported, so tools that read labels, such as Traefik, do not see the container"
        }
        "logging" => "the node stores the output: see `quorate app logs`",
        "tmpfs" => "not supported, so these files are written to the container's own file system",
        "deploy.placement" => "use `place` with node labels instead",
        "deploy.update_config" | "deploy.rollback_config" => "use `update` instead",
        "deploy.resources.reservations" | "mem_reservation" => {
            "not supported; `size` reserves node capacity, and `devices` passes a device"
        }
        _ => "not supported",
    }
}
