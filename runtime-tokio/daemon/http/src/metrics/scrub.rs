//! The metrics of scrubbing and repairs.

use quorate_control::protocol::scrub::DamageState;

use crate::ApiState;
use quorate_control::exposition::Exposition;

pub(super) fn export(out: &mut Exposition, state: &ApiState) {
    let status = state.handles.scrubber.as_ref().map_or_default(|it| it.status());
    out.counter("quorate_scrub_bytes_total", "Bytes that the scrubber has verified");
    out.sample(&[], status.bytes);
    out.gauge("quorate_scrub_pass_bytes", "Bytes that the current background pass has verified");
    out.sample(&[], status.current.map_or(0, |pass| pass.bytes));
    out.gauge(
        "quorate_scrub_last_success_time_seconds",
        "End of the latest complete pass, as a Unix timestamp; 0 if there is none",
    );
    out.sample(&[], status.last.and_then(|pass| pass.finished_ms).unwrap_or(0) as f64 / 1e3);
    out.gauge(
        "quorate_scrub_interval_seconds",
        "Time between background passes, unless they are off",
    );
    out.optional(status.every_ms.map(|every_ms| every_ms as f64 / 1e3));
    out.counter("quorate_damage_found_total", "Damaged files that have been found");
    out.sample(&[], status.found);
    out.counter("quorate_damage_repaired_total", "Damaged files that have been repaired");
    out.sample(&[], status.repaired);
    out.gauge("quorate_damaged_files", "Files that are still damaged");
    for wanted in [DamageState::Repairing, DamageState::Unrepaired] {
        let count = status.damage.iter().filter(|damage| damage.state == wanted).count();
        out.sample(&[("state", wanted.as_str())], count);
    }
}
