//! The status that a node publishes for its replica of a volume.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::apps::record::{CopyReport, VolumeReport};
use quorate_core::apps::values::Id;
use quorate_core::machine::NodeId;
use quorate_units::format_size;
use quorate_volume::Replica;
use quorate_volume::capacity::is_nearly_full;
use quorate_volume_host::helper::Synced;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::contents::NotCreated;
use super::{OpenVolume, Result, lock};
use crate::databases::replica::{is_listed, shortage};

/// Interval at which the report is refreshed.
const INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which changed figures are published. Each change is a write to the registry.
const FIGURES_INTERVAL: Duration = Duration::from_secs(5);
/// The problem of a history that has given way.
const SHORT_HISTORY: &str = "the volumes' history is shorter than `keep`, because this node's disk \
    lacked space: free some, or lower `keep`";

/// The replica's part of the report.
fn describe(replica: &Replica, me: NodeId, earlier_txid: u64) -> CopyReport {
    let copy = replica.machine().replication();
    let is_member = is_listed(replica.machine(), me);
    let mut report = CopyReport {
        lost: is_member && !replica.exists(),
        absent: !replica.exists(),
        ..CopyReport::default()
    };
    if replica.is_catching_up() {
        report.progress = format!("catching up: {} so far", format_size(replica.received_bytes()));
    }
    if report.lost {
        report.why = "the volumes' image is missing, damaged or was changed by hand".to_owned();
    }

    if replica.lacks_room() {
        "this node's disk has no space to catch up with the volumes: free some"
            .clone_into(&mut report.why);
    }

    if copy.writes_under().is_none() {
        return report;
    }
    let lag = |(node, acked): (NodeId, u64)| (Id(node), earlier_txid.saturating_sub(acked));
    report.behind = copy.copies().into_iter().map(lag).collect();

    let is_running = replica.machine().is_attached();
    if let Some((have, want)) = shortage(replica.machine(), replica.progress()) {
        let what =
            if is_running { "writes are blocked" } else { "the program is waiting to start" };
        let help = match copy.peers().next() {
            None => "Start another node as root with `quorate up --apps`, or lower `copies`",
            Some(_) => "A replica is catching up or is not responding: see the status of its node",
        };
        report.waits = !is_running;
        report.why = format!("{what}: {have} of {want} replicas are in sync. {help}");
    }

    let set_aside = replica.set_aside().map(|node| {
        format!(
            "node {} has no space for the volumes, and is left out of their replicas: free space on its disk",
            node.short()
        )
    });
    report.why =
        report.why.lines().map(str::to_owned).chain(set_aside).collect::<Vec<_>>().join("\n");
    report
}

impl OpenVolume {
    fn figures(&self) -> VolumeReport {
        let space = self.space.borrow().0;
        let mut figures = VolumeReport::default();
        figures.image_bytes = space.image;
        figures.history_bytes = space.history;
        let reach = *lock(&self.share.reach);
        figures.history_since_ms = reach.oldest_ms;
        figures.is_history_short = reach.cut_ms.is_some();
        let usage = self.mounts.latest.borrow().as_ref().map(Synced::usage);
        figures.used_bytes = usage.map(|usage| usage.used);
        figures.limit_bytes =
            usage.map(|it| it.capacity().min(self.limit(self.definition().as_deref())));
        figures
    }

    /// Returns the warning for volumes that are nearly full. `tightest` has the least room for them.
    fn space_warning(&self, figures: &VolumeReport, tightest: NodeId) -> Option<String> {
        let (used, limit) = figures.used_bytes.zip(figures.limit_bytes)?;
        let definition = self.definition()?;
        let remedy = if limit < self.limit(Some(&definition)) {
            "restart the application, so that they grow to the size of their disks"
        } else if definition.volume_bytes() == Some(limit) {
            "raise their `size`"
        } else {
            &format!("free space on node {}", tightest.short())
        };
        is_nearly_full(used, limit).then(|| {
            let [used, limit] = [used, limit].map(format_size);
            format!("the volumes have {used} of the {limit} that they may hold: delete data, or {remedy}")
        })
    }

    /// Publishes the report until the replica fails.
    pub(super) async fn report(
        &self,
        not_created: &watch::Sender<NotCreated>,
        publish: impl Fn(CopyReport),
    ) -> Result<()> {
        let me = self.node_context.node.id();
        let mut status = self.outputs.status.subscribe();
        // The lag is measured against an earlier sample, so that changes in flight do not count.
        let mut earlier_txid = 0;
        let mut figures = self.figures();
        let mut measured_at = Instant::now();
        let mut has_files = BTreeMap::new();

        loop {
            let unrepaired = self.note_damage().await?;
            let sample = move |replica: &Replica| {
                let has_set = replica.machine().replication().registered().in_sync.is_some();
                let tightest = replica.limiting_peer().unwrap_or(me);
                (describe(replica, me, earlier_txid), replica.position().txid, has_set, tightest)
            };
            let (mut report, txid, has_set, tightest) = self.query(sample).await?;
            earlier_txid = txid;

            let now = self.figures();
            let is_urgent = now.used_bytes.is_some() != figures.used_bytes.is_some()
                || self.space_warning(&now, me).is_some()
                    != self.space_warning(&figures, me).is_some();
            if is_urgent || measured_at.elapsed() >= FIGURES_INTERVAL {
                figures = now;
                measured_at = Instant::now();
            }
            has_files = self.look_for_files().await.unwrap_or(has_files);
            figures.has_files.clone_from(&has_files);

            if report.absent && !has_set {
                let NotCreated { has_files, why } = not_created.borrow().clone();
                let why = why.map(|why| format!(", and is not created because {why}"));
                report.why =
                    format!("the volumes' image does not exist{}", why.unwrap_or_default());
                report.has_files = has_files;
            }

            let mut notes =
                vec![std::mem::take(&mut report.why), lock(&self.mounts.warning).clone()];
            notes.extend(self.space_warning(&figures, tightest));
            notes.extend(self.mounts.inode_warning());
            notes.extend(figures.is_history_short.then(|| SHORT_HISTORY.to_owned()));
            notes.extend((unrepaired > 0).then(|| {
                format!(
                    "{unrepaired} blocks are damaged, and no other replica has supplied them yet"
                )
            }));
            if figures.used_bytes.is_some() {
                let (snapshot_ms, warning) = self.context.borrow().snapshot.clone();
                report.snapshot_ms = snapshot_ms;
                notes.push(warning);
            }
            notes.retain(|note| !note.is_empty());

            publish(CopyReport { why: notes.join("\n"), volume: Some(figures.clone()), ..report });
            // Other nodes may be waiting for a change of the status.
            let _ = timeout(INTERVAL, status.changed()).await;
        }
    }
}
