//! Audits what the cluster does by itself. Only the node that takes over records it.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_core::apps::placement::timeline::MoveKind;
use quorate_core::apps::record::State;
use quorate_core::apps::values::Name;
use quorate_core::cluster::Role;
use tokio::time::sleep;

use super::log;
use crate::date::now_ms;
use crate::handles::NodeHandles;
use crate::protocol::properties::Audit;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What is known about an application that has run on this node.
#[derive(Default)]
struct Seen {
    /// The time of the last move that was recorded.
    moved_ms: Option<u64>,
    /// The fencing token of its last start here, and the epoch of its primary zone at that time.
    token: Option<u64>,
    zone_epoch: Option<u64>,
}

pub(super) async fn observe(handles: &NodeHandles) {
    let (started_ms, mut led, mut seen) = (now_ms(), None, BTreeMap::<Name, Seen>::new());
    let mut level = None;
    let record = |action, subject| log(handles, Audit { action, subject, frequent: false });
    loop {
        sleep(POLL_INTERVAL).await;
        if let Ok(status) = handles.node.cluster().status().await
            && status.role == Role::Leader
            && led.replace(status.ballot.number) != led
        {
            record("elect leader", format!("epoch {}", status.ballot.number)).await;
        }
        if let Ok(levels) = handles.node.cluster().levels().await
            && levels.members.len() > 1
            && level.replace(levels.cluster).is_some_and(|earlier| earlier < levels.cluster)
        {
            tracing::info!(level = levels.cluster, "the cluster's feature level has risen");
        }

        let (Some(apps), Some(logs)) = (&handles.apps, &handles.logs) else { continue };
        for (name, report) in apps.here().into_iter().filter(|(_, it)| it.state == State::Ready) {
            let seen = seen.entry(name.clone()).or_default();
            if let Some(last) = logs.moves().of(&name).pop()
                && last.to.0 == handles.node.id()
                && last.at_ms + last.duration_ms >= started_ms
                && let Some(from) = last.from
                && seen.moved_ms.replace(last.at_ms) != seen.moved_ms
            {
                let action =
                    if last.kind == MoveKind::Failover { "failover" } else { "switchover" };
                record(action, format!("{name} from {from}")).await;
            }
            if std::mem::replace(&mut seen.token, report.token) != report.token
                && let Ok(Some(app)) = Registry::new(handles.node.cluster()).heard_app(&name).await
                && let Some(zone) = app.zone
                && seen.zone_epoch.replace(zone.claim.epoch) != seen.zone_epoch
            {
                record("start in primary zone", format!("{name} epoch {}", zone.claim.epoch)).await;
            }
        }
    }
}
