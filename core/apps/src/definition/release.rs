//! The setting `release`: a command, such as a migration, that runs once before a version starts.
//!
//! The primary records a release before it runs the command, and again once that has succeeded. After
//! a crash in between, the command runs again. One that has failed waits for an operator. In both cases
//! its changes are [undone](undo) first, where that is safe.

pub mod undo;

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use self::undo::{Attempt, Obstacle, Stage};
use crate::values::Id;

/// The time allowed for a release command, in milliseconds.
pub const RELEASE_TIMEOUT_MS: u64 = 3_600_000;
/// The name under which a release command's output is kept, beside that of the jobs.
pub const OUTPUT_NAME: &str = "release";
/// Number of releases that are remembered, so that a rollback does not run an old migration.
const MAX_RELEASES: usize = 32;

/// An application's latest releases, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Releases {
    releases: Vec<Release>,
    /// The build that the latest change of version has created.
    #[serde(default)]
    deployed_build: u64,
    /// The version that this change has replaced.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    replaced: String,
    /// When the first attempt began that has failed or was rolled back, and that no restore has undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    abandoned_ms: Option<u64>,
    /// When the latest restore ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restored_ms: Option<u64>,
    /// The latest run of the command, if the application has replicated data.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<Attempt>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Release {
    version: String,
    started_ms: u64,
    is_done: bool,
    /// When it last succeeded. Earlier versions did not record that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    finished_ms: Option<u64>,
    /// The application's build when the command last failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failed_build: Option<u64>,
    /// Whether a signal has ended the last attempt. The next start repeats it.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    is_interrupted: bool,
    /// Whether the next build comes from a restore, which is no request to try again.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    is_restored: bool,
    /// Whether a restore has undone its changes.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    is_undone: bool,
    /// The node that has the exact state from before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<Id>,
}

impl Releases {
    /// Returns whether the release of `version` has succeeded.
    #[must_use]
    pub fn is_done(&self, version: &str) -> bool {
        self.releases.iter().any(|it| it.version == version && it.is_done)
    }

    /// Forgets a successful release of `version` that began by `rejected_ms`, so that it runs again. That
    /// time is from [`rejected_release`](crate::deploy::rejected_release).
    pub fn forget_rejected(&mut self, version: &str, rejected_ms: Option<u64>) {
        self.releases.retain(|it| {
            !(it.version == version && it.is_done && Some(it.started_ms) <= rejected_ms)
        });
    }

    /// Returns whether the latest release is that of `version`, and has not succeeded.
    #[must_use]
    pub fn is_unfinished(&self, version: &str) -> bool {
        self.releases.last().is_some_and(|it| it.version == version && !it.is_done)
    }

    /// Notes the `build` that the last change of version has created, and the version that it `replaces`.
    /// Another version may have served since the last attempt, so an unfinished release gets a new
    /// restore point. If the last release replaced the same version, it was rolled back.
    pub fn on_new_version(&mut self, build: u64, replaces: &str) {
        if core::mem::replace(&mut self.deployed_build, build) == build {
            return;
        }
        let is_retry = core::mem::replace(&mut self.replaced, replaces.into()) == replaces;
        let abandoned = self.releases.last().filter(|last| is_retry || !last.is_done);
        let started_ms = abandoned.filter(|it| !it.is_undone).map(|it| it.started_ms);
        self.abandoned_ms = self.abandoned_ms.filter(|_| abandoned.is_some()).or(started_ms);
        self.releases.pop_if(|last| !last.is_done);
    }

    /// Records that the release of `version` begins. Returns false if it has succeeded before.
    pub fn begin(&mut self, version: &str, node: NodeId, now_ms: u64) -> bool {
        if self.is_done(version) {
            return false;
        }
        // A repeated attempt keeps the time from before the first, which may have changed data.
        // After a restore, that time belongs to the data that the restore has replaced.
        if self.releases.last().is_none_or(|last| last.version != version || last.is_undone) {
            self.releases.retain(|it| it.version != version);
            self.releases.drain(..self.releases.len().saturating_sub(MAX_RELEASES - 1));
            self.releases.push(Release {
                version: version.into(),
                started_ms: now_ms,
                is_done: false,
                finished_ms: None,
                failed_build: None,
                is_interrupted: false,
                is_restored: false,
                is_undone: false,
                node: Some(Id(node)),
            });
        }
        if let Some(last) = self.releases.last_mut() {
            last.failed_build = None;
            last.is_interrupted = false;
        }
        true
    }

    /// Records a restore point of `node` for a deploy that has no command to run. `name` identifies it.
    pub fn mark(&mut self, name: &str, node: NodeId, now_ms: u64) {
        if self.begin(name, node, now_ms) {
            self.finish_at(name, now_ms);
        }
    }

    /// Returns whether the latest release has begun, and has not ended.
    #[must_use]
    pub fn is_under_way(&self) -> bool {
        self.releases
            .last()
            .is_some_and(|it| !it.is_done && it.failed_build.is_none() && !it.is_interrupted)
    }

    /// Records that the release of `version` has succeeded.
    pub fn finish(&mut self, version: &str) {
        self.releases.iter_mut().for_each(|it| it.is_done |= it.version == version);
    }

    /// Like [`finish`](Self::finish), with the time from which restore points have all of its changes.
    pub fn finish_at(&mut self, version: &str, now_ms: u64) {
        self.finish(version);
        self.keep_changes(Obstacle::Started);
        let own = self.releases.iter_mut().filter(|it| it.version == version);
        own.for_each(|it| it.finished_ms = Some(now_ms));
    }

    /// Ends an open attempt without undoing it.
    pub fn keep_changes(&mut self, why: Obstacle) {
        if let Some(attempt) = self.attempt.as_mut().filter(|it| it.is_open()) {
            attempt.stage = Stage::Kept(why);
        }
    }

    /// Ends an open attempt whose changes are gone from every in-sync replica.
    pub fn on_undone(&mut self) {
        let Some(attempt) = self.attempt.as_mut().filter(|it| it.is_open()) else { return };
        attempt.stage = Stage::Undone;
        // The changes of an earlier attempt of this release may have been kept.
        if let Some(last) = self.releases.last_mut().filter(|it| it.started_ms == attempt.began_ms)
        {
            last.is_undone = true;
        }
    }

    /// Returns the time whose state the history of `node` must keep exactly.
    #[must_use]
    pub fn exact_ms(&self, node: NodeId) -> Option<u64> {
        let open = self.attempt.as_ref().filter(|it| it.is_open());
        open.and_then(|it| it.point_ms(node)).or(self.latest_ms())
    }

    /// Marks each release that had not finished by `state_ms` to run again. That is the time of the
    /// restore point, which is usually before the requested time.
    pub fn repeat_unfinished_at(&mut self, state_ms: u64) {
        for release in &mut self.releases {
            release.is_done &= release.finished_ms.unwrap_or(release.started_ms) < state_ms;
        }
    }

    /// Records that the command of `version` has exited with `code` in this `build`. A code that reports
    /// a request to stop means that it was interrupted, which is no failure. A crash is one.
    pub fn fail(&mut self, version: &str, build: u64, code: i32) {
        // A shell adds 128 to a signal. SIGILL to SIGFPE, and SIGSEGV, come from the program itself.
        let is_interrupted = matches!(code, 129..=192) && !matches!(code, 132..=136 | 139);
        for release in self.releases.iter_mut().filter(|it| it.version == version) {
            match is_interrupted {
                true => release.is_interrupted = true,
                false => release.failed_build = Some(build),
            }
        }
    }

    /// Returns whether the release of `version` has failed, and no operator has restarted or changed the
    /// application since. A restore passes the failure on to this `build`.
    pub fn has_failed(&mut self, version: &str, build: u64) -> bool {
        for release in self.releases.iter_mut().filter(|it| it.failed_build != Some(build)) {
            if core::mem::take(&mut release.is_restored) && release.version == version {
                release.failed_build = Some(build);
            }
        }
        self.releases.iter().any(|it| it.version == version && it.failed_build == Some(build))
    }

    /// Returns when the latest release began, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn latest_ms(&self) -> Option<u64> {
        self.releases.last().map(|it| it.started_ms)
    }

    /// Returns when an earlier attempt began that has failed too, and whose changes the data still has.
    #[must_use]
    pub fn abandoned_ms(&self) -> Option<u64> {
        self.abandoned_ms
    }

    /// Returns whether the latest release has not succeeded, and no restore has undone its changes.
    #[must_use]
    pub fn has_left_changes(&self) -> bool {
        self.releases.last().is_some_and(|it| !it.is_done && !it.is_undone)
    }

    /// Returns the node that can undo such changes exactly. A rollback returns the application there.
    #[must_use]
    pub fn undoing_node(&self) -> Option<NodeId> {
        self.node_at(self.latest_ms()?).filter(|_| self.has_left_changes())
    }

    /// Returns the node that has the exact state at `at_ms`, if the latest release began then.
    #[must_use]
    pub fn node_at(&self, at_ms: u64) -> Option<NodeId> {
        Some(self.releases.last().filter(|it| it.started_ms == at_ms)?.node?.0)
    }

    /// Records that a restore has ended.
    pub fn on_restored(&mut self, now_ms: u64) {
        self.restored_ms = Some(now_ms);
    }

    /// Returns the time of a restore so shortly before `at_ms` that `node` may have recorded its
    /// result for only some of the databases. Its restore points are up to `resolution_ms` apart.
    #[must_use]
    pub fn restore_just_before(&self, at_ms: u64, node: NodeId, resolution_ms: u64) -> Option<u64> {
        let is_exact = self.node_at(at_ms) == Some(node);
        self.restored_ms.filter(|ms| !is_exact && (*ms..ms + resolution_ms).contains(&at_ms))
    }

    /// Makes the releases run again whose changes a restore to `at_ms` undoes, except one that has
    /// failed in the current `build`: it would damage the restored data again.
    pub fn undo_since(&mut self, at_ms: u64, build: u64) {
        for release in &mut self.releases {
            release.is_restored |= !release.is_done && release.failed_build == Some(build);
            release.is_done &= release.started_ms < at_ms;
            release.is_undone |= release.started_ms >= at_ms;
        }
        self.abandoned_ms.take_if(|started_ms| *started_ms >= at_ms);
        // The operator has chosen the data.
        self.attempt = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId([1; 32]);

    #[test]
    fn a_failed_release_gets_a_new_restore_point_after_another_version_has_served() {
        let mut releases = Releases::default();
        for (build, now_ms, restore_point) in [(7, 10, 10), (7, 20, 10), (9, 30, 30)] {
            releases.on_new_version(build, "old");
            assert!(releases.begin("new", NODE, now_ms));
            releases.fail("new", build, 1);
            assert_eq!(releases.latest_ms(), Some(restore_point));
        }
    }

    #[test]
    fn an_earlier_failed_attempt_is_remembered_until_it_is_undone() {
        let mut releases = Releases::default();
        let attempt = |releases: &mut Releases, build, now_ms| {
            releases.on_new_version(build, "old");
            releases.begin("new", NODE, now_ms);
            releases.fail("new", build, 1);
            releases.abandoned_ms()
        };
        assert_eq!(attempt(&mut releases, 7, 10), None);
        assert_eq!(attempt(&mut releases, 9, 30), Some(10));
        assert!(releases.has_left_changes());
        releases.undo_since(10, 10);
        assert!(!releases.has_left_changes());
        assert_eq!(attempt(&mut releases, 11, 50), None);
    }

    #[test]
    fn a_release_that_was_rolled_back_is_remembered_until_a_later_version_is_replaced() {
        let mut releases = Releases::default();
        for (at, old, new, abandoned) in
            [(2, "1", "2", None), (3, "1", "3", Some(2)), (4, "3", "4", None)]
        {
            releases.on_new_version(at, old);
            releases.begin(new, NODE, at);
            releases.finish(new);
            assert_eq!(releases.abandoned_ms(), abandoned);
        }
    }

    #[test]
    fn just_after_a_restore_only_the_node_of_the_release_knows_the_state() {
        let other = NodeId([2; 32]);
        let mut releases = Releases::default();
        releases.on_restored(100);
        releases.begin("1", NODE, 103);
        let asked = [(103, NODE), (103, other), (99, other), (120, other)];
        let found = asked.map(|(at_ms, node)| releases.restore_just_before(at_ms, node, 15));
        assert_eq!(found, [None, Some(100), None, None]);
    }

    #[test]
    fn a_release_that_a_restore_repeats_gets_a_new_restore_point() {
        let other = NodeId([2; 32]);
        let mut releases = Releases::default();
        releases.begin("1", NODE, 10);
        releases.finish("1");
        releases.undo_since(0, 7);
        for now_ms in [500, 600] {
            assert!(releases.begin("1", other, now_ms));
            releases.fail("1", 8, 1);
            assert_eq!(releases.latest_ms(), Some(500));
            assert_eq!(releases.undoing_node(), Some(other));
        }
    }

    #[test]
    fn a_restore_point_from_before_the_end_of_a_release_repeats_it() {
        for (state_ms, is_done) in [(9, false), (15, false), (21, true)] {
            let mut releases = Releases::default();
            releases.begin("1", NODE, 10);
            releases.finish_at("1", 20);
            releases.undo_since(25, 7);
            releases.repeat_unfinished_at(state_ms);
            assert_eq!(releases.is_done("1"), is_done, "{state_ms}");
        }
    }

    #[test]
    fn a_restore_does_not_repeat_a_failed_release() {
        let mut releases = Releases::default();
        releases.begin("1", NODE, 10);
        releases.fail("1", 7, 1);
        assert_eq!([10, 11].map(|at_ms| releases.node_at(at_ms)), [Some(NODE), None]);
        releases.undo_since(10, 7);
        assert!(releases.has_failed("1", 7), "a start before the restore has ended");
        assert!(releases.has_failed("1", 8) && releases.has_failed("1", 8));
        assert!(!releases.has_failed("1", 9), "a restart");
    }

    #[test]
    fn a_failed_release_waits_for_a_restart_but_an_interrupted_one_does_not() {
        let mut releases = Releases::default();
        releases.begin("1", NODE, 10);
        releases.fail("1", 7, 143);
        assert!(!releases.has_failed("1", 7) && !releases.is_under_way());
        releases.fail("1", 7, 1);
        assert!(releases.has_failed("1", 7) && !releases.has_failed("1", 8));
        assert!(!releases.is_under_way());
        releases.begin("1", NODE, 20);
        assert!(releases.is_under_way());
    }

    #[test]
    fn a_crash_or_a_high_exit_code_is_a_failure() {
        for code in [128, 134, 139, 255] {
            let mut releases = Releases::default();
            releases.begin("1", NODE, 10);
            releases.fail("1", 7, code);
            assert!(releases.has_failed("1", 7), "{code}");
        }
    }

    #[test]
    fn a_release_runs_until_it_has_succeeded_and_again_after_a_restore() {
        let mut releases = Releases::default();
        assert!(releases.begin("1", NODE, 10));
        releases.finish("1");
        assert!(releases.begin("2", NODE, 20) && releases.begin("2", NODE, 30));
        assert_eq!(releases.latest_ms(), Some(20));
        releases.finish("2");
        assert!(!releases.begin("2", NODE, 40) && !releases.begin("1", NODE, 40));
        releases.undo_since(20, 1);
        assert!(releases.begin("2", NODE, 50) && !releases.begin("1", NODE, 50));
    }
}
