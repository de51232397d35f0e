//! Scrubs a record log. The repairs are tried in the order of their cost: from the log's own cache,
//! and then from its spare or from peers, for which the log must be closed.

use std::io;
use std::path::Path;
use std::time::Duration;

use quorate_node::Node as Machine;
use tokio::time::{Instant, sleep};

use super::state_files;
use super::step::{Cursor, Owner, RESTORE, Step, blocking};
use crate::disk::damage::{Finding, Repair};
use crate::disk::storage::{self, FILE_NAME, Probe, Rewrite, Verified};
use crate::mirror::Maintenance;
use crate::node::data_dir::{INSTANCE_FILE, rebuild};

/// Interval between checks of a rewrite.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time within which the host must begin a rewrite. It does not soon after a failed compaction.
const REWRITE_PATIENCE: Duration = Duration::from_secs(5);

pub(super) async fn step(
    dir: &Path,
    probe: Option<Probe>,
    owner: &Owner,
    first: u64,
    budget: u64,
) -> io::Result<Step> {
    let file = dir.join(FILE_NAME);
    // A store that has never been opened here, or is in a bucket, has no log yet.
    if probe.is_none() && file.symlink_metadata().is_err() {
        let is_lost = matches!(owner, Owner::Nobody) && dir.join(INSTANCE_FILE).exists();
        let finding = Finding::new(&file, "it is missing", Repair::Impossible, RESTORE);
        return Ok(Step {
            findings: Vec::from_iter(is_lost.then_some(finding)),
            ..Step::default()
        });
    }
    let (folder, open) = (dir.to_owned(), probe.clone());
    let verify = move || match open {
        Some(probe) => probe.verify(first, budget),
        None => storage::verify_closed(&folder, first, budget),
    };
    let Verified { bytes, next, problem } = match blocking(move || Ok(verify())).await? {
        Err(error) if error.is_damage() => {
            Verified { problem: Some(error.problem()), ..Verified::default() }
        }
        verified => verified.map_err(io::Error::other)?,
    };
    let cursor = next.map(|offset| Cursor { offset, ..Cursor::default() });
    let mut step = Step { bytes, next: cursor, ..Step::default() };
    step.is_recovering = match (owner, owner.node()) {
        // Only a member can return what a mirror has lost.
        (Owner::Mirrored { .. }, None) => true,
        (Owner::Mirrored { .. }, Some(node)) => {
            !node.query(Machine::has_synced_with_a_peer).await.map_err(io::Error::other)?
        }
        (_, Some(node)) => node.is_recovering().await.map_err(io::Error::other)?,
        (_, None) => false,
    };
    let Some(problem) = problem else { return Ok(step) };
    // The request comes first, because reading the damaged pages may stop the host.
    let (folder, reason) = (dir.to_owned(), problem.clone());
    let is_store = matches!(owner, Owner::Main(_) | Owner::Secondary(..));
    let has_sources = is_store && blocking(move || Ok(rebuild::request(&folder, &reason))).await?;
    let (repair, remedy) = match (owner, probe) {
        (Owner::Mirrored { mirror, store, .. }, _) => {
            mirror.maintain(*store, Maintenance::RebuildLog).await;
            (Repair::Pending, rebuild::FETCHING)
        }
        (_, Some(probe)) if rewrite(&probe, owner, first, next).await? => {
            let folder = dir.to_owned();
            blocking(move || rebuild::withdraw(&folder)).await?;
            if is_store {
                // It may name the file that has taken the log's place.
                state_files::renew_instance(dir, owner).await?;
            }
            (Repair::Done, "written anew from memory")
        }
        (Owner::Main(node) | Owner::Secondary(node, _), _) if has_sources => {
            // A rebuilt log takes no writes until its peers have answered.
            if node.has_open_peer().await.unwrap_or(true) {
                match owner {
                    Owner::Secondary(_, stores) => stores.reopen(dir).await,
                    _ => step.needs_restart = true,
                }
                (Repair::Pending, rebuild::FETCHING)
            } else {
                (Repair::Impossible, "no other member is connected: start one")
            }
        }
        (Owner::Main(_) | Owner::Secondary(..) | Owner::Nobody, _) => (Repair::Impossible, RESTORE),
        _ => {
            step.needs_restart = true;
            (Repair::Pending, "restored from its other copy on this disk")
        }
    };
    step.findings.push(Finding::new(&file, &problem, repair, remedy));
    Ok(step)
}

/// Has the open log write its file anew, if it still reads the records from `first` to before
/// `end`. Returns whether they are then intact on the disk.
async fn rewrite(probe: &Probe, owner: &Owner, first: u64, end: Option<u64>) -> io::Result<bool> {
    let reader = probe.clone();
    let prepare = move || {
        let still_reads = reader.still_reads(first, end);
        if still_reads {
            storage::preserve(reader.folder()).map_err(io::Error::other)?;
        }
        Ok(still_reads)
    };
    if !blocking(prepare).await? {
        return Ok(false);
    }
    probe.request_rewrite();
    let deadline = Instant::now() + REWRITE_PATIENCE;
    while owner.wake().await {
        match probe.rewrite() {
            Rewrite::Done => return Ok(true),
            Rewrite::Failed => break,
            Rewrite::Requested if Instant::now() >= deadline => break,
            Rewrite::Requested | Rewrite::Running => sleep(POLL_INTERVAL).await,
        }
    }
    Ok(false)
}
