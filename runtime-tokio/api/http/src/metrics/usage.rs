//! The metrics of what the programs on this node use.

use quorate_control::exposition::Exposition;

use crate::Front;

pub(super) fn export(out: &mut Exposition, state: &Front, names_apps: bool) {
    let mut latest = Vec::new();
    if let Some(apps) = state.hosted.apps.as_ref().filter(|_| names_apps) {
        let names = apps.here().into_keys();
        latest.extend(names.filter_map(|app| Some((apps.usage(&app).pop()?, app))));
    }
    out.gauge("quorate_app_cpu_cores", "Cores that the program on this node used in five seconds");
    for (sample, app) in &latest {
        out.sample(&[("app", app.as_str())], sample.millicores as f64 / 1_000.0);
    }
    out.gauge("quorate_app_memory_bytes", "Resident memory of the program on this node");
    for (sample, app) in &latest {
        out.sample(&[("app", app.as_str())], sample.memory_bytes);
    }
}
