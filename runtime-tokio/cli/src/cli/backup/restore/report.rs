//! The output of a restore that has brought applications into a running cluster.

use quorate_backup::Location;
use quorate_control::client::text::plain;
use quorate_control::protocol::Failure;
use quorate_control::protocol::backup::RestoreScope;
use quorate_control::protocol::restore::{ArrivedAppDoc, ArrivedDoc};
use serde_json::json;

use crate::cli::output::Output;
use crate::cli::text::utc;

/// Prints the result, and fails if an application has not arrived.
pub(super) fn print(
    (location, scope): (&Location, &RestoreScope),
    arrived: &ArrivedDoc,
    (todo, left_out): (&[String], &[String]),
    output: &mut Output,
) -> Result<(), Failure> {
    let text = if output.is_json() {
        json!({ "restored": scope, "arrived": arrived, "todo": todo, "left_out": left_out })
            .to_string()
    } else {
        let ArrivedDoc { backup_id, backup_ms, apps, .. } = arrived;
        let mut lines =
            vec![format!("restored from backup {backup_id} of {} in {location}", utc(*backup_ms))];
        let width = apps.iter().map(|it| it.name.len()).max().unwrap_or(0);
        lines.extend(apps.iter().map(|it| format!("{:width$}  {}", it.name, describe(it))));
        lines.extend(left_out.iter().map(|what| format!("not restored: {what}")));
        lines.extend(todo.iter().map(|step| format!("to do: {step}")));
        lines.extend(arrived.backups_to.iter().map(|to| format!("backups continue to {to}")));
        lines.extend(names(arrived));
        lines.iter().map(|it| plain(it)).collect::<Vec<_>>().join("\n")
    };
    output.raw(format!("{text}\n").as_bytes())?;

    let failed = arrived.apps.iter().filter(|it| it.error.is_some());
    let failed: Vec<&str> = failed.map(|it| it.name.as_str()).collect();
    match failed.is_empty() {
        true => Ok(()),
        false => Err(Failure::failed(format!(
            "not restored: `{}`. Remove the cause and run the command again, which leaves the rest as it is",
            failed.join("`, `")
        ))),
    }
}

fn describe(app: &ArrivedAppDoc) -> String {
    if let Some(why) = &app.error {
        return format!("FAILED: {why}");
    }
    let data =
        app.data_until_ms.map_or("no data".to_owned(), |ms| format!("data up to {}", utc(ms)));
    format!("{data}, {}", if app.runs { "started" } else { "stopped" })
}

fn names(ArrivedDoc { host_names, addresses, .. }: &ArrivedDoc) -> Option<String> {
    let addresses = match addresses.is_empty() {
        true => "nodes that run with `--ingress`".to_owned(),
        false => addresses.join(", "),
    };
    (!host_names.is_empty()).then(|| format!("point {} at {addresses}", host_names.join(", ")))
}
