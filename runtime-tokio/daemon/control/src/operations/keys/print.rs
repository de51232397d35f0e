//! The replies that several operations on keys send, and their text.

use std::io::{self, Write};

use quorate_bulk::lines::{self, Form};
use quorate_runtime_tokio::node::values::{Row, RowValue};

use crate::client::output::{Output, OutputKind, Show};
use crate::client::text::{line, short, utc};
use crate::protocol::{Document, ImportedDoc, ItemDoc, Tags, ValueDoc, VersionDoc, WrittenDoc};

impl Document for ItemDoc {
    const TAGS: Tags<'static> = Tags::reply("item");

    fn value_bytes(&self) -> usize {
        match &self.value {
            ValueDoc::Register(value) => value.0.len(),
            ValueDoc::Counter(_) | ValueDoc::Set(_) => 0,
        }
    }
}

impl Show for ItemDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        if out.shows() == OutputKind::Value {
            return print_raw_value(out, self);
        }

        let (value, mut text) = (self.value.clone().into(), Vec::new());
        let row = Row { key: &self.key.0, value: RowValue::from(&value), conflict: self.conflict };
        lines::add(&mut text, &row, Form::Plain);
        out.write_all(&text)
    }
}

/// Prints a key's raw value, and a note on stderr if the key has a conflict.
fn print_raw_value(out: &mut Output, item: &ItemDoc) -> io::Result<()> {
    match &item.value {
        ValueDoc::Register(bytes) => out.value(&bytes.0)?,
        ValueDoc::Counter(number) => writeln!(out, "{number}")?,
        ValueDoc::Set(members) => {
            for member in members {
                out.write_all(&member.0)?;
                writeln!(out)?;
            }
        }
    }

    if item.conflict {
        let key = String::from_utf8_lossy(&item.key.0);
        let message = format!("conflict: `{key}` has concurrent writes; see `quorate heads {key}`");
        out.print_note(&message)?;
    }
    Ok(())
}

impl Document for VersionDoc {
    const TAGS: Tags<'static> = Tags::reply("version");
}

impl Show for VersionDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let when = utc(self.written_ms);
        let mark = match (self.head, self.counts) {
            (_, false) => "  (no effect)",
            (true, true) if out.shows() != OutputKind::Heads => "  (current)",
            (true, true) if out.shown() == 1 => "  (winner)",
            _ => "",
        };
        let what = self.value.as_ref().map_or_default(value_line);
        let (author, change) = (short(&self.author), self.change.as_str());
        writeln!(out, "{when}  {author}#{:<6} {change:<10} {what}{mark}", self.seq)
    }

    fn judge(&self, out: &mut Output) {
        out.count_version(self);
    }
}

impl Document for WrittenDoc {
    const TAGS: Tags<'static> = Tags::reply("written");
}

impl Show for WrittenDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        if !self.reaches_nobody {
            return Ok(());
        }
        out.print_note(
            "another member reports that this node was removed: no other node accepts its writes",
        )
    }
}

impl Document for ImportedDoc {
    const TAGS: Tags<'static> = Tags::reply("imported");
}

impl Show for ImportedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let verb = if self.dry_run { "would import" } else { "imported" };
        let entries = if self.entries == 1 { "entry" } else { "entries" };
        let unchanged = match self.unchanged {
            0 => String::new(),
            n => format!("; {n} unchanged"),
        };
        writeln!(out, "{verb} {} {entries}{unchanged}", self.entries)?;

        if self.repeated > 0 {
            let rows = if self.repeated == 1 { "row has" } else { "rows have" };
            out.print_note(&format!(
                "{} {rows} the same key as an earlier row, and the last one wins. Use `--key \
                 FIELD` to choose a unique field",
                self.repeated
            ))?;
        }
        Ok(())
    }
}

/// Formats a value on one line.
pub(super) fn value_line(value: &ValueDoc) -> String {
    match value {
        ValueDoc::Register(bytes) => lines::register(&bytes.0).into_owned(),
        ValueDoc::Counter(number) => number.to_string(),
        ValueDoc::Set(members) => {
            let members: Vec<String> = members.iter().map(line).collect();
            format!("{{{}}}", members.join(", "))
        }
    }
}
