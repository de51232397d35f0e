//! The `backups` check of `quorate doctor`.

use super::marker::Marker;
use super::schedule::awaits_data;
use crate::date::{now_ms, utc};
use crate::handles::NodeHandles;
use crate::protocol::CheckDoc;
use crate::protocol::backup::BackupStatusDoc;

const NAME: &str = "backups";
/// Grace period, in milliseconds, added to two backup intervals before a scheduled backup counts as
/// overdue.
const OVERDUE_GRACE_MS: u64 = 3_600_000;

pub(crate) async fn examine(handles: &NodeHandles) -> Option<CheckDoc> {
    match Marker::read(&handles.data) {
        Ok(None) => {
            let status = handles.backups.as_ref()?.status();
            let check = judge(&status, now_ms())?;
            let has_not_run = status.last_scheduled_ms.is_none() && status.error.is_none();
            if has_not_run && awaits_data(handles).await.unwrap_or(false) {
                return Some(CheckDoc::pass(NAME, "the schedule starts once this node has data"));
            }
            Some(check)
        }
        Ok(Some(marker)) => {
            let finding = format!(
                "the restore of the backup from {} is unfinished. If it was interrupted, run \
                 `quorate backup restore` again",
                utc(marker.origin.created_ms)
            );
            Some(CheckDoc::fail(NAME, finding))
        }
        Err(failure) => Some(CheckDoc::fail(NAME, failure.message)),
    }
}

fn judge(status: &BackupStatusDoc, now_ms: u64) -> Option<CheckDoc> {
    let (location, every_ms) = (status.location.as_ref()?, status.every_ms?);
    let limit_ms = every_ms.saturating_mul(2).saturating_add(OVERDUE_GRACE_MS);
    let recent = status.last_scheduled_ms.is_some_and(|at| now_ms.saturating_sub(at) <= limit_ms);
    let last = match status.last_scheduled_ms {
        Some(at) => format!("the latest scheduled backup to {location} was taken at {}", utc(at)),
        None => format!("no scheduled backup to {location} has finished yet"),
    };
    Some(match (&status.error, recent) {
        (None, true) => CheckDoc::pass(NAME, last),
        (None, false) if status.last_scheduled_ms.is_none() => CheckDoc::warn(NAME, last),
        (None, false) => CheckDoc::fail(NAME, format!("overdue: {last}")),
        (Some(error), true) => CheckDoc::warn(NAME, format!("{error}; {last}")),
        (Some(error), false) => CheckDoc::fail(NAME, format!("{error}; {last}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_or_overdue_schedule_is_reported() {
        const DAY: u64 = 86_400_000;
        let verdict = |age_days: Option<u64>, error: Option<&str>| {
            let status = BackupStatusDoc {
                location: Some("/backups/".into()),
                every_ms: Some(DAY),
                last_scheduled_ms: age_days.map(|days| (10 - days) * DAY),
                error: error.map(Into::into),
                ..BackupStatusDoc::default()
            };
            let check = judge(&status, 10 * DAY).unwrap();
            (check.ok, check.warning)
        };
        assert_eq!(verdict(Some(1), None), (true, false));
        assert_eq!(verdict(Some(1), Some("disk full")), (true, true));
        assert_eq!(verdict(None, None), (true, true));
        assert_eq!(verdict(Some(3), None), (false, false));
        assert_eq!(verdict(None, Some("disk full")), (false, false));
        assert!(judge(&BackupStatusDoc::default(), DAY).is_none());
    }
}
