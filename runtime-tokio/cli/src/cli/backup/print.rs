//! The output of `quorate backup`.

use quorate_backup::{Collected, Listing, Location, Manifest};
use quorate_control::protocol::Failure;
use quorate_control::protocol::backup::{BackupDoc, BackupStatusDoc, RestoreScope};
use quorate_units::format_millis;
use serde_json::{Value, json};

use crate::cli::output::Output;
use crate::cli::text::{size, utc};

pub(super) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub(super) fn contents(backup: &BackupDoc) -> String {
    // A snapshot of one application has no store.
    if backup.stores.is_empty() && !backup.databases.is_empty() {
        return backup.databases.join(", ");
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
    parts.extend(
        (!backup.databases.is_empty()).then(|| count(backup.databases.len() as u64, "database")),
    );
    parts.join(", ")
}

/// Prints `document` with `--json`, and `text` otherwise.
fn print_json_or_text(output: &mut Output, document: &Value, text: &str) -> Result<(), Failure> {
    let line = if output.is_json() { format!("{document}\n") } else { format!("{text}\n") };
    output.raw(line.as_bytes())
}

pub(super) fn summary(backup: &BackupDoc) -> String {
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

pub(super) fn listing(
    backups: &[BackupDoc],
    listing: &Listing,
    output: &mut Output,
) -> Result<(), Failure> {
    for backup in backups {
        print_json_or_text(output, &json!(backup), &summary(backup))?;
    }
    for id in &listing.damaged {
        print_json_or_text(
            output,
            &json!({ "id": id, "damaged": true }),
            &format!("{id}  DAMAGED"),
        )?;
    }
    Ok(())
}

pub(super) fn verified(
    id: &str,
    result: Result<&Manifest, &str>,
    output: &mut Output,
) -> Result<(), Failure> {
    match result {
        Ok(manifest) => {
            let backup = BackupDoc::from(manifest);
            let lacks = match backup.complete {
                true => String::new(),
                false => format!("; INCOMPLETE, missing: {}", backup.missing.join("; ")),
            };
            let text =
                format!("{id}  intact: {}, {}{lacks}", contents(&backup), size(backup.bytes));
            print_json_or_text(
                output,
                &json!({ "id": id, "damaged": false, "complete": backup.complete }),
                &text,
            )
        }
        Err(why) => print_json_or_text(
            output,
            &json!({ "id": id, "damaged": true, "why": why }),
            &format!("{id}  DAMAGED: {why}"),
        ),
    }
}

pub(super) fn deleted(collected: &Collected, output: &mut Output) -> Result<(), Failure> {
    let Collected { deleted, freed_bytes, postponed, .. } = collected;
    let space = match postponed {
        Some(why) => format!("its space is freed by a later cleanup, since {why}"),
        None => format!("{} freed", size(*freed_bytes)),
    };
    let document =
        json!({ "deleted": deleted, "freed_bytes": freed_bytes, "postponed": postponed });
    print_json_or_text(output, &document, &format!("deleted {}; {space}", deleted.join(", ")))
}

pub(super) fn restored(
    (manifest, location): (&Manifest, &Location),
    scope: &RestoreScope,
    (todo, left_out): (&[String], &[String]),
    output: &mut Output,
) -> Result<(), Failure> {
    let backup = BackupDoc::from(manifest);
    let what = match scope {
        RestoreScope::Store { into, .. } => format!("store `{into}`"),
        RestoreScope::App { name } => format!("application `{name}`"),
        _ => contents(&backup),
    };
    let mut text = format!(
        "restored {what}\nfrom backup {} of {} in {location}",
        backup.id,
        utc(backup.created_ms)
    );
    if *scope == RestoreScope::All && backup.registry_keys.is_some() {
        text.push_str("\nThis node is the only member of a new cluster: `quorate cluster add` adds the others.");
    }
    for what in left_out {
        text = format!("{text}\nnot restored: {what}");
    }
    for step in todo {
        text = format!("{text}\nto do: {step}");
    }
    let document =
        json!({ "restored": scope, "backup": backup, "todo": todo, "left_out": left_out });
    print_json_or_text(output, &document, &text)
}

/// The `backup` row of `quorate status`.
pub(in crate::cli) fn status_line(status: &BackupStatusDoc) -> String {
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
