//! The output of `quorate backup`.

use quorate_backup::{Collected, Listing, Location, Manifest};
use quorate_control::operations::backup::{contents, summary};
use quorate_control::protocol::Failure;
use quorate_control::protocol::backup::{BackupDoc, RestoreScope};
use serde_json::{Value, json};

use crate::cli::output::Output;
use crate::cli::text::{size, utc};

/// Prints `document` with `--json`, and `text` otherwise.
fn print_json_or_text(output: &mut Output, document: &Value, text: &str) -> Result<(), Failure> {
    let line = if output.is_json() { format!("{document}\n") } else { format!("{text}\n") };
    output.raw(line.as_bytes())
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
