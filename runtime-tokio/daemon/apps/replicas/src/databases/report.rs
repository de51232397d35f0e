//! The status that a node publishes for its replica, for `app status` and for the other replicas.

use std::time::Duration;

use quorate_core::apps::definition::files::ARCHIVE;
use quorate_core::apps::record::CopyReport;
use quorate_core::apps::values::Id;
use quorate_core::machine::NodeId;
use quorate_core::replication::InSync;
use quorate_core::replication::local::{ReplicaMachine, ReportFlags};
use quorate_files::latest_quarantine;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::background::BackgroundTasks;
use super::file::FileReport;
use super::host::ReplicaDelegate;
use super::mark::UNSYNCED_WARNING;
use super::ownership;
use super::replica::shortage;

/// Interval at which the report is refreshed.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Refresh interval while the report shows a condition that is likely to end soon.
const FAST_REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// The replica's status according to the state machine.
struct ReplicaStatus {
    is_primary: bool,
    is_attached: bool,
    is_trusted: bool,
    is_lost: bool,
    txid: u64,
    /// The last change that each other replica has acknowledged.
    acknowledged: Vec<(NodeId, u64)>,
    /// The available and the required number of replicas, if there are too few.
    short: Option<(usize, usize)>,
}

impl BackgroundTasks<'_> {
    /// Publishes the report once a second, and immediately when other nodes may be waiting for it.
    pub(super) async fn report(
        &self,
        mut in_sync_rx: watch::Receiver<Option<Option<InSync>>>,
        publish: impl Fn(CopyReport),
    ) {
        let me = self.node_context.node.id();
        let mut file = self.found.subscribe();
        if !self.failed.is_empty() {
            // Leave the previous failure's report in place until the file has been read.
            let _ = file.wait_for(|found| found.status.read).await;
        }

        // Measure lag against an earlier sample, so that changes in flight do not count.
        let mut earlier_txid = 0;
        let mut sampled_at = Instant::now();
        let mut has_warned = false;

        let damage = self.spec.damage(self.node_context);
        // Each repair begins by reopening the replica.
        let last_damage = damage.last_id();

        loop {
            let query = move |machine: &ReplicaMachine, delegate: &mut ReplicaDelegate| {
                let copy = machine.replication();
                ReplicaStatus {
                    is_primary: copy.writes_under().is_some(),
                    is_attached: machine.is_attached(),
                    is_trusted: machine.is_trusted(me),
                    is_lost: copy.is_lost(),
                    txid: copy.stand().position.txid,
                    acknowledged: copy.copies(),
                    short: shortage(machine, &delegate.progress.borrow()),
                }
            };

            let found = file.borrow().clone();
            let entry = in_sync_rx.borrow_and_update().clone();
            let Ok(status) = self.handle.query(query).await else { return };
            if found.status.read && found.status.exists && !status.is_lost {
                damage.repaired(last_damage);
            }

            let reported = (found.status.read, found.status.exists, found.status.edited);
            let report =
                self.compose(&status, found, entry.as_ref().map(Option::as_ref), earlier_txid);

            let waits = status.is_attached && status.short.is_some();
            if !std::mem::replace(&mut has_warned, waits) && waits {
                warn!(app = %self.spec.app, "{}", report.why);
            }

            let pause =
                if report.waits || report.lost { FAST_REPORT_INTERVAL } else { REPORT_INTERVAL };
            publish(report);

            if sampled_at.elapsed() >= REPORT_INTERVAL {
                earlier_txid = status.txid;
                sampled_at = Instant::now();
            }

            tokio::select! {
                () = sleep(pause) => {}
                Ok(()) = in_sync_rx.changed() => {}
                true = async { file.wait_for(|it| (it.status.read, it.status.exists, it.status.edited) != reported).await.is_ok() } => {}
            }
        }
    }

    /// Builds the report. `entry` is `None` until the registry has been read.
    #[allow(clippy::too_many_lines, reason = "one list of causes, by priority")]
    #[allow(clippy::option_option, reason = "the registry may be unknown, or have no entry")]
    fn compose(
        &self,
        status: &ReplicaStatus,
        found: FileReport,
        entry: Option<Option<&InSync>>,
        earlier_txid: u64,
    ) -> CopyReport {
        let path = self.spec.path.display();
        let me = self.node_context.node.id();
        let is_member = entry.flatten().is_some_and(|entry| entry.members.contains(&me));

        // Report a quarantined file until an operator removes it.
        let quarantined = found.quarantined.filter(|quarantined| quarantined.exists());
        let ReportFlags { reading, edited, lost, absent, failed } =
            ReportFlags::of(&found.status, is_member, status.is_trusted);
        let mut report = CopyReport {
            reading,
            edited,
            lost,
            lost_under: entry.flatten().filter(|_| lost).map(|set| set.token),
            absent,
            failed,
            aside: quarantined.map_or_default(|quarantined| quarantined.display().to_string()),
            ..CopyReport::default()
        };

        report.has_files = absent && found.has_files;
        if report.aside.is_empty() && self.spec.name.as_str() == ARCHIVE {
            let files = latest_quarantine(&self.node_context.folder.join(self.spec.app.as_str()));
            report.aside = files.map_or_default(|it| format!("{}/", it.display()));
        }

        let mut notes = Vec::new();
        if status.is_primary {
            let context = self.context.borrow();
            report.snapshot_ms = context.snapshot.0;
            report.progress.clone_from(&context.files);
            notes.clone_from(&context.warnings);
            notes.push(context.snapshot.1.clone());
            let lag =
                |&(node, acked): &(NodeId, u64)| (Id(node), earlier_txid.saturating_sub(acked));
            report.behind = status.acknowledged.iter().map(lag).collect();
        }

        // Also report the ownership before the first start, so that the first replicas get it
        // immediately.
        let is_first =
            entry.is_some_and(|entry| entry.is_none_or(|it| it.members.iter().eq([&me])));
        if found.status.exists && (status.is_primary || is_first) {
            report.ownership = ownership::describe(&self.spec.folder, &self.spec.path);
        }

        let cause = if let Some((have, want)) = status.short {
            let help = match report.behind.is_empty() {
                true => "Start another node with `quorate up --apps`, or lower `copies`",
                false if status.is_attached => {
                    "A replica is being created, is still receiving a large commit, or is not responding: check which one is behind"
                }
                false => "Another replica is being created: see the status of its node",
            };
            report.waits = !status.is_attached;
            let what = if status.is_attached {
                "commits are blocked"
            } else {
                "the program is waiting to start"
            };
            format!("{what}: {have} of {want} replicas are in sync. {help}")
        } else if found.status.unsynced_commits && status.is_primary {
            UNSYNCED_WARNING.to_owned()
        } else if !found.copying.is_empty() {
            found.copying
        } else if !found.status.why.is_empty() {
            found.status.why
        } else if !found.status.read {
            format!("{path} is being read")
        } else if report.absent && entry.is_some() {
            let why = found.not_created.map(|why| format!(", and is not created because {why}"));
            format!("{path} does not exist{}", why.unwrap_or_default())
        } else if report.lost {
            format!("{path} is not the file that was replicated to this node")
        } else if report.edited {
            format!("{path} was changed while the application was stopped")
        } else {
            String::new()
        };

        notes.insert(0, cause);
        notes.retain(|it| !it.is_empty());
        report.why = notes.join("\n");
        report
    }

    /// Records the owner and mode of the database on the primary, and applies them on a replica.
    pub(super) async fn sync_ownership(&self) {
        let folder = &self.spec.folder;
        let path = &self.spec.path;
        let mut context = self.context.clone();
        let mut remembered = ownership::remembered(folder);

        while let Ok(leads) =
            self.handle.query(|it, _| it.replication().writes_under().is_some()).await
        {
            let exists = self.found.borrow().status.exists;
            let reported = context.borrow_and_update().others.ownership.clone();
            let now = if leads && exists { ownership::describe(folder, path) } else { reported };
            if !now.is_empty() && now != remembered && ownership::remember(folder, &now).is_ok() {
                remembered = now;
                if !leads {
                    ownership::apply_remembered(folder, path);
                }
            }

            tokio::select! {
                () = sleep(REPORT_INTERVAL) => {}
                Ok(()) = context.changed() => {}
            }
        }
    }
}
