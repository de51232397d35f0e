//! The metrics of a cluster member's timing and repairs.

use crate::ApiState;
use quorate_control::exposition::Exposition;

pub(super) async fn export(out: &mut Exposition, state: &ApiState) {
    let Ok(condition) = state.handles.node.cluster().condition().await else { return };
    out.gauge("quorate_cluster_election_timeout_seconds", "The current election timeout");
    out.sample(&[], condition.election_timeout_us as f64 / 1e6);
    out.gauge(
        "quorate_cluster_round_trip_seconds",
        "The longest round trip from the leader to a voter",
    );
    out.optional(condition.round_trip_us.map(|round_trip_us| round_trip_us as f64 / 1e6));
    out.counter(
        "quorate_cluster_needless_elections_total",
        "Times that this node lost its leadership to a delay which a longer timeout would have covered",
    );
    out.sample(&[], condition.needless_elections);
    out.gauge("quorate_cluster_repairing", "1 while this member fetches records that it has lost");
    out.sample(&[], u8::from(condition.repair.is_some()));
    out.gauge(
        "quorate_cluster_members_stranded",
        "On the leader, connected members that cannot help to commit",
    );
    out.sample(&[], condition.stranded.len());
}
