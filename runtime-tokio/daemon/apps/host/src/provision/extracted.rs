//! Which of an application's artifacts are extracted on this node, and which of them can be used.
//!
//! An artifact is extracted once in each run of the node, and again if its files change. So no
//! checksums of extracted files have to be stored, but a node's first start of a program waits for
//! the extraction.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_programs::artifact::Census;
use quorate_programs::artifact::checksums::Checksums;
use quorate_programs::digest_locks::DigestLocks;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::Purpose;

/// Number of an application's artifacts that stay extracted, besides those in use.
const KEPT_ARTIFACTS: usize = 2;
/// A program that starts again within this time has failed, perhaps because a file is damaged.
const RESTART_WINDOW: Duration = Duration::from_secs(60);
/// Number of such restarts after which the artifact is extracted again.
const SUSPICIOUS_RESTARTS: u32 = 2;
/// A standby spends at most one part in this many of its time on comparing an artifact's files.
const COMPARISON_DUTY_CYCLE: u32 = 100;

/// What an artifact had after its extraction.
pub(super) type Contents = (Census, Arc<Checksums>);

/// An application's artifacts. The locks are separate, so that a failover to a version that is
/// extracted does not wait for the extraction of another.
#[derive(Debug, Default)]
pub(super) struct Artifacts {
    /// A lock for each digest that is being provided. Take it first: a standby that takes over during its
    /// extraction then waits only for that, and not for a deploy's that is next in the queue.
    pub(super) versions: DigestLocks,
    /// Held throughout an extraction, and the deletion after it. Take it before `extracted`.
    pub(super) extraction: Arc<Mutex<()>>,
    pub(super) extracted: Mutex<Extracted>,
}

/// An application's extracted artifacts.
#[derive(Debug, Default)]
pub(super) struct Extracted {
    /// Their digests, in the order of their extraction.
    digests: Vec<String>,
    /// The one that the node last needed as the primary or as a standby.
    current: Option<String>,
    /// The one that the program was last started from.
    started: Option<String>,
    pub(super) censuses: BTreeMap<String, Contents>,
    /// The file that the scrubber last found deleted or emptied.
    pub(super) lost: Option<PathBuf>,
    /// The time of the last start, and the number of quick restarts that led up to it.
    restarts: Option<(Instant, u32)>,
    /// When a standby may next compare the files with their census.
    compare_at: Option<Instant>,
}

impl Extracted {
    fn has(&self, digest: &str) -> bool {
        self.digests.iter().any(|it| it == digest)
    }

    /// Returns whether `digest` is extracted, and no later extraction has been in use. A rollback
    /// extracts again, or clients would take the older files for unchanged.
    pub(super) fn is_recent(&self, digest: &str) -> bool {
        let position = |digest| self.digests.iter().position(|it| Some(it.as_str()) == digest);
        let is_started = self.started.as_deref() == Some(digest);
        self.has(digest)
            && (is_started || position(Some(digest)) >= position(self.current.as_deref()))
    }

    pub(super) fn add(&mut self, digest: &str) {
        self.digests.push(digest.to_owned());
    }

    pub(super) fn forget(&mut self, digest: &str) {
        self.digests.retain(|it| it != digest);
        self.censuses.remove(digest);
    }

    /// Forgets the oldest artifacts before another is extracted, and returns the digests of the rest.
    pub(super) fn make_room(&mut self) -> Vec<String> {
        let surplus = self.digests.len().saturating_sub(KEPT_ARTIFACTS - 1);
        let mut oldest = self.digests[..surplus].to_vec();
        oldest.retain(|it| ![&self.started, &self.current].map(Option::as_ref).contains(&Some(it)));
        oldest.iter().for_each(|it| self.forget(it));
        self.digests.clone()
    }

    pub(super) fn note_use(&mut self, digest: &str, purpose: Purpose) {
        if purpose != Purpose::Deploy {
            self.current = Some(digest.to_owned());
        }
        if purpose == Purpose::Start {
            self.started = Some(digest.to_owned());
        }
    }

    /// Notes a start, and returns whether the program has just begun to fail repeatedly.
    pub(super) fn note_start(&mut self) -> bool {
        let recent = self.restarts.filter(|(at, _)| at.elapsed() < RESTART_WINDOW);
        let count = recent.map_or(0, |(_, count)| count + 1);
        self.restarts = Some((Instant::now(), count));
        count == SUSPICIOUS_RESTARTS
    }

    /// Returns whether none of the artifact's files in `directory` was changed or deleted.
    pub(super) async fn is_intact(
        &mut self,
        digest: &str,
        directory: &Path,
        purpose: Purpose,
    ) -> bool {
        let began = Instant::now();
        if purpose == Purpose::Deploy
            || (purpose == Purpose::Standby && self.compare_at > Some(began))
        {
            return true;
        }
        let Some((census, checksums)) = self.censuses.get(digest).cloned() else { return false };
        let directory = directory.to_owned();
        let compare = move || {
            census.matches(&directory)
                && !(purpose == Purpose::Start && checksums.is_evidently_damaged(&directory))
        };
        let is_intact = spawn_blocking(compare).await.unwrap_or(false);
        self.compare_at = Some(began + began.elapsed() * COMPARISON_DUTY_CYCLE);
        if !is_intact {
            tracing::warn!(digest, "an artifact's files have changed: extracting it again");
        }
        is_intact
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether that took an extraction.
    fn stage(extracted: &mut Extracted, digest: &str, purpose: Purpose) -> bool {
        let extracts = !extracted.is_recent(digest);
        if extracts {
            extracted.forget(digest);
            extracted.make_room();
            extracted.add(digest);
        }
        extracted.note_use(digest, purpose);
        extracts
    }

    #[test]
    fn a_failover_during_a_deploy_extracts_neither_version_again() {
        let mut standby = Extracted::default();
        assert!(stage(&mut standby, "old", Purpose::Standby));
        assert!(stage(&mut standby, "refused", Purpose::Deploy));
        assert!(stage(&mut standby, "new", Purpose::Deploy));
        assert!(!stage(&mut standby, "old", Purpose::Start));
        assert!(!stage(&mut standby, "new", Purpose::Start));
    }

    #[test]
    fn a_rollback_extracts_again_unless_the_program_still_runs() {
        for (purpose, extracts) in [(Purpose::Start, true), (Purpose::Standby, false)] {
            let mut node = Extracted::default();
            stage(&mut node, "old", Purpose::Start);
            stage(&mut node, "new", purpose);
            assert_eq!(stage(&mut node, "old", Purpose::Start), extracts);
        }
    }

    #[test]
    fn only_the_latest_artifacts_and_those_in_use_stay() {
        let mut node = Extracted::default();
        stage(&mut node, "running", Purpose::Start);
        for digest in ["one", "two", "three"] {
            stage(&mut node, digest, Purpose::Deploy);
        }
        assert_eq!(node.digests, ["running", "two", "three"]);
    }
}
