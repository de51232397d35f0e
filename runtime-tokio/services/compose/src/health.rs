//! Converts a service's `healthcheck`.

use crate::draft::Draft;
use crate::error::Located;
use crate::note::NoteKind;
use crate::values::{duration, millis};
use crate::yaml::Node;

/// The key of the converted check.
pub(crate) const KEY: &str = "health.compose";
/// Docker's default `interval` and `timeout`, in milliseconds.
const DEFAULT_MS: u64 = 30_000;
/// Docker's default `retries`.
const DEFAULT_RETRIES: u32 = 3;
/// The default and the maximum of a definition's `start_within`, in milliseconds.
const START_WITHIN_MS: (u64, u64) = (60_000, 3_600_000);

pub(crate) fn convert(service: &mut Node, draft: &mut Draft<'_>) -> Result<(), Located> {
    let mut check = service.take_map("healthcheck")?;
    if !check.is_map() || check.take_flag("disable")? == Some(true) {
        return Ok(());
    }
    let mut table = toml::Table::new();
    match check.take("test").map(command).transpose()? {
        Some(None) => return Ok(()),
        Some(Some(words)) => table.insert("run".to_owned(), words.into()),
        None => {
            let message =
                "`healthcheck` has no `test`: remove it unless the image has a HEALTHCHECK";
            draft.note(NoteKind::ToDo, message);
            table.insert("image".to_owned(), true.into())
        }
    };
    let interval = take_millis(&mut check, "interval")?.unwrap_or(DEFAULT_MS);
    let timeout = take_millis(&mut check, "timeout")?.unwrap_or(DEFAULT_MS);
    let start_period = take_millis(&mut check, "start_period")?.unwrap_or(0);
    let number = |node: Node| node.text()?.parse::<u32>().map_err(|_| node.expected("a number"));
    let retries = check.take("retries").map(number).transpose()?;
    let retries = retries.filter(|retries| *retries > 0).unwrap_or(DEFAULT_RETRIES);
    table.insert("every".to_owned(), duration(interval).into());
    table.insert("within".to_owned(), duration(timeout).into());
    table.insert("failures".to_owned(), retries.into());
    draft.set(KEY, table, &check);
    if draft.has(KEY) {
        // Docker allows this long before it calls a new container unhealthy.
        let attempts = interval.saturating_add(timeout).saturating_mul(retries.into());
        let wanted = start_period.saturating_add(attempts);
        let allowed = wanted.min(START_WITHIN_MS.1);
        if start_period > allowed {
            let longest = duration(allowed);
            draft.note(
                NoteKind::Changed,
                format!("`start_period` is shortened to {longest}, the longest `start_within`"),
            );
        }
        if allowed > START_WITHIN_MS.0 {
            draft.set("start_within", duration(allowed), &check);
        }
        let message = "a failing `healthcheck` restarts the program; `failures = 0` only warns";
        draft.note(NoteKind::Changed, message);
    }
    draft.notes.leftovers(check);
    Ok(())
}

/// Returns the command of `test`, or `None` if it disables the check.
fn command(test: Node) -> Result<Option<Vec<String>>, Located> {
    let shell = |script: &str| Some(["/bin/sh", "-c", script].map(str::to_owned).to_vec());
    if let Some(script) = test.as_text() {
        return Ok(shell(script));
    }
    let items = test.clone().into_items();
    let words = items.iter().map(Node::text).collect::<Result<Vec<_>, _>>()?;
    match &words[..] {
        ["NONE", ..] => Ok(None),
        ["CMD", words @ ..] => Ok(Some(words.iter().map(ToString::to_string).collect())),
        ["CMD-SHELL", script, arguments @ ..] => {
            let arguments = arguments.iter().map(ToString::to_string);
            Ok(shell(script).map(|words| words.into_iter().chain(arguments).collect()))
        }
        _ => Err(test.expected("a command, or a list that begins with CMD, CMD-SHELL or NONE")),
    }
}

/// Zero stands for the default, so it gives `None`.
fn take_millis(check: &mut Node, key: &str) -> Result<Option<u64>, Located> {
    let Some(node) = check.take(key) else { return Ok(None) };
    let millis = millis(node.text()?).ok_or_else(|| node.expected("a duration such as 1m30s"))?;
    Ok(Some(millis).filter(|millis| *millis > 0))
}
