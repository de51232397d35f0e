//! The state of the cluster's webhooks. Their names are not labels, because they need a token.

use quorate_control::exposition::Exposition;
use quorate_control::notifications;

use crate::ApiState;

pub(super) async fn export(out: &mut Exposition, state: &ApiState) {
    let all = notifications::status(&state.handles).await;
    out.gauge("quorate_webhooks", "Webhooks of the cluster, including heartbeats");
    out.sample(&[], all.len());
    out.gauge("quorate_webhooks_failing", "Webhooks whose latest request has failed");
    out.sample(&[], all.iter().filter(|it| it.error.is_some()).count());
    out.gauge("quorate_webhook_messages_waiting", "Messages that the webhooks have yet to receive");
    out.sample(&[], all.iter().map(|it| it.waiting).sum::<u64>());
    out.gauge("quorate_webhook_messages_dropped", "Messages that the current webhooks have missed");
    out.sample(&[], all.iter().map(|it| it.dropped).sum::<u64>());
}
