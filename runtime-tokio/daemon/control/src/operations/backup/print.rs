//! Backups and their status, for people.

use std::io::{self, Write};

use quorate_backup::Origin;
use quorate_units::format_millis;

use crate::backup::save::defect;
use crate::client::output::{Output, Show};
use crate::client::text::{size, utc};
use crate::protocol::Failure;
use crate::protocol::backup::{
    AppsDoc, BackupDoc, BackupStatusDoc, BoundaryDoc, CreatedDoc, MissingDoc, NoteDoc, PartEndDoc,
    PartStartDoc, ProgressDoc, RestoredDoc, ReusedDoc,
};

pub(super) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Counts and lists `names`, as in `2 images (api, web)`, unless there is none.
fn named(names: &[String], noun: &str) -> Option<String> {
    (!names.is_empty())
        .then(|| format!("{} ({})", count(names.len() as u64, noun), names.join(", ")))
}

/// Says what a backup contains.
#[must_use]
pub fn contents(backup: &BackupDoc) -> String {
    let images = named(&backup.images, "image");
    // A snapshot of one application has no store.
    if backup.stores.is_empty() && !backup.databases.is_empty() {
        return backup.databases.iter().cloned().chain(images).collect::<Vec<_>>().join(", ");
    }
    let mut parts = vec![format!(
        "{} with {}",
        count(backup.stores.len() as u64, "store"),
        count(backup.keys, "key")
    )];
    parts.extend((backup.blobs > 0).then(|| count(backup.blobs, "blob")));
    parts.extend(
        backup.registry_keys.map(|keys| format!("the registry with {}", count(keys, "key"))),
    );
    parts.extend(named(&backup.apps, "application"));
    parts.extend(images);
    parts.join(", ")
}

/// Returns a backup's line in a list.
#[must_use]
pub fn summary(backup: &BackupDoc) -> String {
    let shipped = backup.increments.map_or_else(String::new, |it| {
        format!("; {} up to {}", count(it.count, "increment"), utc(it.until_ms))
    });
    format!(
        "{}  {}  node {:.10}  {:<9}  {:>9}  {}{}{shipped}",
        backup.id,
        utc(backup.created_ms),
        backup.node,
        if backup.scheduled { "scheduled" } else { "manual" },
        size(backup.bytes),
        if backup.complete { "" } else { "INCOMPLETE: " },
        contents(backup),
    )
}

/// The `backup` row of `quorate status`.
#[must_use]
pub fn status_line(status: &BackupStatusDoc) -> String {
    let mut parts = vec![match &status.last {
        Some(last) => format!("{} in {}", utc(last.created_ms), last.location),
        None => "none yet".to_owned(),
    }];
    if let (Some(location), Some(every_ms)) = (&status.location, status.every_ms) {
        parts.push(format!("scheduled every {} to {location}", format_millis(every_ms)));
    }
    parts.extend(status.error.clone());
    parts.join("; ")
}

impl Show for BackupStatusDoc {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        writeln!(output, "{}", status_line(self))
    }
}

/// Prints a backup that was just made, and then fails if it has a defect.
pub fn report(created: CreatedDoc, output: &mut Output) -> Result<(), Failure> {
    let defect = defect(&created);
    output.print(created)?;
    output.end()?;
    defect.map_or(Ok(()), |defect| Err(Failure::failed(defect)))
}

impl Show for CreatedDoc {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        let CreatedDoc { backup, location, encrypted, stored_bytes, deleted, .. } = self;
        let encrypted = if *encrypted { ", encrypted" } else { ", not encrypted" };
        writeln!(output, "backup {} in {location}", backup.id)?;
        writeln!(output, "contents  {}", contents(backup))?;
        if !backup.stores.is_empty() && !backup.databases.is_empty() {
            let owners = backup.databases.iter().filter_map(|it| Some(it.split_once('/')?.0));
            let mut owners: Vec<&str> = owners.collect();
            owners.dedup();
            let owners = owners.join(", ");
            writeln!(output, "data      the volumes, databases and replicated files of {owners}")?;
        }
        writeln!(
            output,
            "size      {}; {} written{encrypted}",
            size(backup.bytes),
            size(*stored_bytes)
        )?;

        if !deleted.is_empty() {
            writeln!(output, "deleted   {}", deleted.join(", "))?;
        }
        if !backup.left_out.is_empty() {
            writeln!(output, "left out  {}", backup.left_out.join("; "))?;
        }
        backup.notes.iter().try_for_each(|note| writeln!(output, "note      {note}"))?;
        backup.missing.iter().try_for_each(|what| writeln!(output, "MISSING   {what}"))
    }
}

/// Implements [`Show`] for the replies that a command stores, or turns into a progress bar or a report of its own.
macro_rules! never_printed {
    ($($document:ty),+) => {
        $(impl Show for $document {
            fn show(&self, _: &mut Output) -> io::Result<()> {
                Ok(())
            }
        })+
    };
}

never_printed!(AppsDoc, BoundaryDoc, ReusedDoc);
never_printed!(Origin, PartStartDoc, PartEndDoc, MissingDoc, NoteDoc, ProgressDoc, RestoredDoc);
