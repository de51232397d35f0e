//! How far the cluster's backups reach. Every member exports the same.

use quorate_control::backup::coverage;
use quorate_control::exposition::Exposition;

use crate::ApiState;

/// `names_apps` says whether the caller may see the names of applications.
pub(super) async fn export(out: &mut Exposition, state: &ApiState, names_apps: bool) {
    let found = coverage::status(&state.handles).await.unwrap_or_default();
    let seconds = |at_ms: Option<u64>| at_ms.unwrap_or(0) as f64 / 1e3;

    out.gauge("quorate_backup_enabled", "Whether the cluster's backups are on");
    out.sample(&[], u8::from(found.location.is_some()));
    out.gauge(
        "quorate_backup_lapsed",
        "Backups of the cluster or of applications that have lapsed",
    );
    let lapsed = found.parts.iter().filter(|it| it.state.is_failure() && !it.definition_only);
    let ended = found.schedules.iter().filter(|it| it.ended);
    out.sample(&[], lapsed.count() + ended.count() + found.stalled.len());
    out.gauge(
        "quorate_backup_cluster_time_seconds",
        "Unix timestamp up to which everything but the applications' data is backed up; 0 before the first backup",
    );
    out.optional(found.parts.first().map(|it| seconds(it.current_ms)));

    out.gauge(
        "quorate_app_backup_time_seconds",
        "Unix timestamp up to which the cluster's backups have its every change; 0 before the first backup",
    );
    for part in found.parts.iter().filter(|_| names_apps) {
        if let Some(app) = &part.app {
            out.sample(&[("app", app.as_str())], seconds(part.current_ms));
        }
    }
}
