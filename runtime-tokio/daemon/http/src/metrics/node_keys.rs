//! The metrics of nodes' keys.

use crate::ApiState;
use quorate_control::exposition::Exposition;
use quorate_control::protocol::key::KeyState;

pub(super) async fn export(out: &mut Exposition, state: &ApiState) {
    let Ok(keys) = quorate_control::keys::status(&state.handles).await else { return };
    out.gauge("quorate_key_rotations", "Times that this node has rotated its key");
    out.sample(&[], keys.own.rotations);
    out.gauge("quorate_keys_revoked", "Members whose key is revoked, with no new one approved");
    out.sample(&[], keys.members.iter().filter(|member| member.state == KeyState::Revoked).count());
    out.counter(
        "quorate_keys_refused_total",
        "Connections refused because of a replaced or revoked key",
    );
    out.sample(&[], keys.refused);
}
