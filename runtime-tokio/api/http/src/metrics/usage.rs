//! The metrics of what the programs on this node use.

use quorate_control::exposition::Exposition;

use crate::Front;

pub(super) fn export(out: &mut Exposition, state: &Front, names_apps: bool) {
    let mut latest = Vec::new();
    if let Some(apps) = state.hosted.apps.as_ref().filter(|_| names_apps) {
        let names = apps.here().into_keys();
        latest.extend(names.filter_map(|app| Some((app.to_string(), apps.usage(&app).pop()?))));
    }
    out.gauge("quorate_app_cpu_cores", "Cores that the program on this node used in five seconds");
    out.each("app", &latest, |sample| sample.millicores as f64 / 1_000.0);
    out.gauge("quorate_app_memory_bytes", "Resident memory of the program on this node");
    out.each("app", &latest, |sample| sample.memory_bytes);
}
