//! The scrubber's state. It is saved in `scrub.json`, so that a pass and its repairs continue after
//! a restart.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::content::scrub::Pace;
use quorate_runtime_tokio::disk::damage::{self, Finding, Repair};
use quorate_runtime_tokio::scrub::{Cursor, guard_state_files};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tracing::warn;

use super::backup_state::write_json;
use super::protocol::scrub::{DamageDoc, DamageState, ScrubReportDoc, ScrubStatusDoc};

const FILE: &str = "scrub.json";
/// Maximum number of damaged files that are listed. Further ones are found again by later passes.
const MAX_DAMAGE: usize = 64;
/// Maximum number of requested passes that wait for their turn.
const MAX_REQUESTS: usize = 8;
const RECHECK_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) enum Request {
    /// Run a pass: from when on to report repairs, and where.
    Pass(Option<u64>, oneshot::Sender<ScrubReportDoc>),
    /// Check the unrepaired files again, and then drop this.
    Recheck(Outcome, oneshot::Sender<()>),
}

/// Why a file no longer counts as damaged.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Outcome {
    Intact,
    ApplicationRemoved,
    LossAccepted,
}

/// Where a step begins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) unit: String,
    pub(crate) cursor: Cursor,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    pub(crate) status: ScrubStatusDoc,
    /// Where the background pass continues.
    pub(crate) place: Place,
    /// Each unrepaired file, and the step that shows whether it still is.
    pub(crate) open: Vec<(String, Place)>,
    /// The size that each day's audit file was last seen with, and the first day that has not expired.
    pub(crate) audit_sizes: BTreeMap<u64, u64>,
    pub(crate) audit_horizon: u64,
}

impl State {
    /// Records what is now known about `file`. Returns its entry if that has changed.
    pub(crate) fn record(
        &mut self,
        file: &str,
        finding: &Finding,
        place: &Place,
        now_ms: u64,
    ) -> Option<DamageDoc> {
        let state = match finding.repair {
            Repair::Done => DamageState::Repaired,
            Repair::Pending => DamageState::Repairing,
            Repair::Impossible => DamageState::Unrepaired,
        };
        let all = &mut self.status.damage;
        let known = all.iter().position(|it| it.file == file && it.state != DamageState::Repaired);
        if let Some(at) = known.filter(|at| all[*at].state == state) {
            all[at].remedy.clone_from(&finding.remedy);
            return None;
        }
        if known.is_none() && all.len() >= MAX_DAMAGE {
            let oldest = all.iter().position(|it| it.state == DamageState::Repaired)?;
            all.remove(oldest);
        }
        let known = known.map(|at| all.remove(at));
        self.status.found += u64::from(known.is_none());
        self.status.repaired += u64::from(state == DamageState::Repaired);
        self.open.retain(|(open, _)| open != file);
        self.open
            .extend((state != DamageState::Repaired).then(|| (file.to_owned(), place.clone())));
        let (problem, found_ms) =
            known.map_or_else(|| (finding.problem.clone(), now_ms), |it| (it.problem, it.found_ms));
        let (file, remedy) = (file.to_owned(), finding.remedy.clone());
        let entry = DamageDoc { file, problem, state, remedy, found_ms, changed_ms: now_ms };
        self.status.damage.push(entry.clone());
        Some(entry)
    }

    /// Records that `file` no longer counts as damaged. Returns its entry if it was unrepaired.
    pub(crate) fn close(&mut self, file: &str, outcome: Outcome, now_ms: u64) -> Option<DamageDoc> {
        self.open.retain(|(open, _)| open != file);
        let known = self.status.unrepaired().find(|it| it.file == file)?;
        let remedy = match (outcome, known.state) {
            (Outcome::ApplicationRemoved, _) => {
                "no longer needed, because its application was removed or has left this node"
            }
            (Outcome::LossAccepted, _) => {
                "in use again, without what it has lost: `--trust-disk` accepted that"
            }
            (Outcome::Intact, DamageState::Repairing) => &known.remedy,
            (Outcome::Intact, _) => "it is intact again, or no longer needed",
        };
        let finding = Finding::new(Path::new(file), "", Repair::Done, remedy);
        self.record(file, &finding, &Place::default(), now_ms)
    }
}

/// A handle to the scrubber of a running node. Clones share it.
#[derive(Clone, Debug)]
pub struct Scrubber(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    data: PathBuf,
    pace: Option<Pace>,
    state: Mutex<State>,
    requests: mpsc::Sender<Request>,
    inbox: Mutex<Option<mpsc::Receiver<Request>>>,
}

impl Scrubber {
    /// Loads the state from the data directory `data`. Without a `pace`, passes run only on request.
    #[must_use]
    pub fn open(data: &Path, pace: Option<Pace>) -> Scrubber {
        // If the file is damaged, the next pass finds again what it said.
        let saved = std::fs::read(data.join(FILE)).ok();
        let mut state: State =
            saved.and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_default();
        let State { status, open, .. } = &mut state;
        let is_open = |damage: &DamageDoc| open.iter().any(|(file, _)| *file == damage.file);
        status.damage.retain(|damage| damage.state == DamageState::Repaired || is_open(damage));
        status.bytes_per_s = pace.map(|pace| pace.bytes_per_s());
        status.every_ms = pace.map(|pace| pace.every_ms());
        status.current = status.current.filter(|_| pace.is_some());
        let (requests, inbox) = mpsc::channel(MAX_REQUESTS);
        let (state, inbox) = (Mutex::new(state), Mutex::new(Some(inbox)));
        Scrubber(Arc::new(Shared { data: data.to_owned(), pace, state, requests, inbox }))
    }

    #[must_use]
    pub fn status(&self) -> ScrubStatusDoc {
        self.state().status.clone()
    }

    /// Saves the state, and the spare copies of the node's small files. This blocks.
    pub fn save(&self) {
        guard_state_files(&self.0.data);
        let (file, state) = (self.0.data.join(FILE), serde_json::to_value(&*self.state()));
        let saved = damage::clear_obstacle(&file).and_then(|_| write_json(&file, &state?));
        if let Err(error) = saved {
            warn!(%error, "cannot save the scrubber's progress");
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn pace(&self) -> Option<Pace> {
        self.0.pace
    }

    /// Returns the requests for passes, to the one task that serves them.
    pub(crate) fn take_inbox(&self) -> Option<mpsc::Receiver<Request>> {
        self.0.inbox.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Brings the state of the unrepaired files up to date, unless the scrubber is busy.
    pub(crate) async fn recheck(&self, outcome: Outcome) {
        let (sender, done) = oneshot::channel();
        if self.0.requests.try_send(Request::Recheck(outcome, sender)).is_ok() {
            // After a timeout, the caller reports the previous state.
            let _ = tokio::time::timeout(RECHECK_TIMEOUT, done).await;
        }
    }

    /// Has a pass run now. Returns `None` if the scrubber stops first.
    pub(crate) async fn run_pass(&self, since_ms: Option<u64>) -> Option<ScrubReportDoc> {
        let (sender, receiver) = oneshot::channel();
        self.0.requests.send(Request::Pass(since_ms, sender)).await.ok()?;
        receiver.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(state: &mut State, file: &str, repair: Repair) -> Option<DamageState> {
        let finding = Finding::new(Path::new(file), "flipped", repair, "fetched");
        state.record(file, &finding, &Place::default(), 1).map(|entry| entry.state)
    }

    #[test]
    fn a_file_counts_once_until_it_is_repaired_and_is_never_displaced() {
        let mut state = State::default();
        assert_eq!(record(&mut state, "a", Repair::Impossible), Some(DamageState::Unrepaired));
        assert_eq!(record(&mut state, "a", Repair::Impossible), None);
        assert_eq!(record(&mut state, "a", Repair::Pending), Some(DamageState::Repairing));
        (0..100).for_each(|_| assert!(record(&mut state, "b", Repair::Done).is_some()));
        assert_eq!((state.status.damage.len(), state.status.unrepaired().count()), (MAX_DAMAGE, 1));
        assert_eq!(
            state.close("a", Outcome::Intact, 2).map(|entry| entry.problem).as_deref(),
            Some("flipped")
        );
        assert_eq!((state.status.found, state.status.repaired, state.open.len()), (101, 101, 0));
    }
}
