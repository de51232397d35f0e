//! The metrics of what the programs on this node use.

use quorate_control::exposition::Exposition;

use crate::ApiState;

pub(super) fn export(out: &mut Exposition, state: &ApiState, names_apps: bool) {
    let mut latest = Vec::new();
    let mut of_services = Vec::new();
    if let Some(apps) = state.handles.apps.as_ref().filter(|_| names_apps) {
        for app in apps.here().into_keys() {
            latest.extend(apps.usage(&app).pop().map(|it| (app.to_string(), it)));
            let services = apps.service_usage(&app).into_iter();
            of_services.extend(
                services.filter_map(|(name, mut all)| Some((app.to_string(), name, all.pop()?))),
            );
        }
    }
    out.gauge("quorate_app_cpu_cores", "Cores that the program on this node used in five seconds");
    out.each("app", &latest, |sample| sample.millicores as f64 / 1_000.0);
    out.gauge("quorate_app_memory_bytes", "Resident memory of the program on this node");
    out.each("app", &latest, |sample| sample.memory_bytes);
    out.gauge(
        "quorate_stack_service_cpu_cores",
        "Cores that the stack's service used in five seconds",
    );
    for (app, service, sample) in &of_services {
        out.sample(&[("app", app), ("service", service)], sample.millicores as f64 / 1_000.0);
    }
    out.gauge("quorate_stack_service_memory_bytes", "Resident memory of the stack's service");
    for (app, service, sample) in &of_services {
        out.sample(&[("app", app), ("service", service)], sample.memory_bytes);
    }
}
