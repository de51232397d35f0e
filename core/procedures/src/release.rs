//! Runs an application's [release command](quorate_apps::definition::release) before its program starts.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_apps::data::replicas::Replicas;
use quorate_apps::definition::Definition;
use quorate_apps::definition::release::Releases;
use quorate_apps::definition::release::undo::{Attempt, Companion, Obstacle, Stage};
use quorate_apps::deploy::rejected_release;
use quorate_apps::record::View;
use quorate_apps::record::deployment::release_key;
use quorate_apps::restore::undo;
use quorate_apps::values::Name;
use quorate_cluster::client::{ClusterError, Connection};
use quorate_machine::NodeId;

use crate::Registry;
use crate::undo::fence;

/// Maximum wait for the standbys' restore points, in milliseconds. One that is late cannot undo the command.
const STANDBY_WAIT_MS: u64 = 3_000;
/// Interval between two looks at them, in milliseconds.
const STANDBY_POLL_MS: u64 = 25;

/// A program that is held before its start, with its replicas.
pub trait HeldProgram {
    /// Why a step has failed.
    type Error: From<ClusterError>;
    /// How a command has ended.
    type Exit;

    /// Returns the fencing token under which it starts, if it has replicated data.
    fn token(&self) -> u64;
    /// Returns the services of a stack that run beside the release command.
    fn companions(&self) -> &[Companion];
    /// Stops a stack's other services.
    async fn isolate(&self) -> Result<(), Self::Error>;
    /// Returns whether a restore waits to replace the data before the program starts.
    fn has_pending_restore(&self) -> bool;
    /// Adds the data's exact state to this node's history.
    async fn record_restore_point(&self) -> Result<(), Self::Error>;
    /// Runs the release command to its end. Also returns its exit code, as a shell reports it.
    async fn run_release(&self) -> Result<(Self::Exit, i32), Self::Error>;
    /// Waits until the in-sync replicas have every commit.
    async fn replicate(&self) -> Result<(), Self::Error>;
    /// Runs `work` under the lock `name`, and stops it and its command before the lease ends.
    async fn while_locked<T>(
        &self,
        name: String,
        work: impl Future<Output = Result<T, Self::Error>>,
    ) -> Result<T, Self::Error>;
}

/// Why a program must not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure<Exit> {
    /// The command has just ended in this way.
    Now(Exit),
    /// It has failed before, and no operator has asked for another attempt.
    Earlier,
}

/// Returns the name under which the release of `definition` is recorded.
#[must_use]
pub fn release_version(definition: &Definition) -> String {
    blake3::hash(&definition.release_identity()).to_string()
}

/// The release of one version of an application.
#[derive(Debug)]
pub struct Release<'a, C> {
    registry: &'a Registry<C>,
    definition: &'a Definition,
    app: &'a Name,
    key: String,
    version: String,
}

impl<'a, C: Connection> Release<'a, C> {
    /// Returns the release of `definition`.
    pub fn of(registry: &'a Registry<C>, definition: &'a Definition) -> Release<'a, C> {
        let app = &definition.name;
        let version = release_version(definition);
        Release { registry, definition, app, key: release_key(app), version }
    }

    fn has_data(&self) -> bool {
        !self.definition.database.is_empty()
    }

    /// Changes the record. With replicated data that needs the lock, because the next primary acts on it.
    async fn update<T>(
        &self,
        program: &impl HeldProgram,
        change: impl Fn(&mut Releases) -> T,
    ) -> Result<T, ClusterError> {
        let fence = self.has_data().then(|| fence(self.app, program.token()));
        bug!(release_outlives_its_lock => let fence = None);
        self.registry.update_fenced(&self.key, fence.as_ref(), change).await
    }

    /// Returns whether its command has succeeded, and the data still has the result.
    async fn is_done(&self) -> Result<bool, ClusterError> {
        let rejected_ms = self.rejected_ms(&self.registry.view_of(self.app).await?);
        let is_done = |all: &mut Releases| {
            // The record stays until the next attempt begins, which notes its time as abandoned.
            let mut valid = all.clone();
            valid.forget_rejected(&self.version, rejected_ms);
            valid.is_done(&self.version)
        };
        self.registry.update(&self.key, is_done).await
    }

    /// Runs the command if there is one, unless it has succeeded. The `deploy` with this number gets a restore
    /// point in either case. The program may start if no failure is returned.
    pub async fn run<P: HeldProgram>(
        &self,
        program: &P,
        deploy: Option<u64>,
    ) -> Result<Option<Failure<P::Exit>>, P::Error> {
        // A stack's services are also replaced without a start, which would have ended the attempt.
        if self.has_data() {
            self.update(program, |all| all.keep_changes(Obstacle::Started)).await?;
        }
        if self.definition.release.is_empty() || self.is_done().await? {
            if let Some(number) = deploy {
                self.mark_deploy(program, number).await?;
            }
            return Ok(None);
        }
        // With replicated data, only the holder of the application's lock gets here.
        if self.has_data() {
            return self.run_alone(program).await;
        }
        program.while_locked(self.key.clone(), self.run_alone(program)).await
    }

    /// Records the restore point from before the deploy `number`, which has no command to run.
    async fn mark_deploy<P: HeldProgram>(&self, program: &P, number: u64) -> Result<(), P::Error> {
        program.record_restore_point().await?;
        let cluster = self.registry.cluster();
        let now_ms = cluster.wall().0;
        let mark = |all: &mut Releases| all.mark(&format!("deploy {number}"), cluster.me(), now_ms);
        Ok(self.registry.update(&self.key, mark).await?)
    }

    async fn run_alone<P: HeldProgram>(
        &self,
        program: &P,
    ) -> Result<Option<Failure<P::Exit>>, P::Error> {
        let Release { registry, key, version, .. } = self;
        // Another instance may have run it meanwhile.
        if self.is_done().await? {
            return Ok(None);
        }
        let build = self.current_build().await?;
        if registry.update(key, |all: &mut Releases| all.has_failed(version, build)).await? {
            return Ok(Some(Failure::Earlier));
        }
        self.begin(program).await?;
        let (exit, code) = program.run_release().await?;
        if code != 0 {
            bug!(failed_release_is_repeated => return Ok(Some(Failure::Now(exit))));
            // A restart that was requested meanwhile is no answer to this failure.
            let build = self.current_build().await?;
            self.update(program, |all| all.fail(version, build, code)).await?;
            return Ok(Some(Failure::Now(exit)));
        }
        // With `max_lag`, a failover could otherwise lose commits of a command that never runs again.
        bug!(release_is_recorded_before_replication => registry.update(key, |all: &mut Releases| all.finish(version)).await?);
        program.replicate().await?;
        let now_ms = registry.cluster().wall().0;
        // A restore waits for this command, and then replaces the data that it has migrated.
        let is_replaced = program.has_pending_restore();
        let finish = |all: &mut Releases| match all.latest_ms().filter(|_| is_replaced) {
            Some(started_ms) => all.undo_since(started_ms, build),
            None => all.finish_at(version, now_ms),
        };
        self.update(program, finish).await?;
        Ok(None)
    }

    /// Records the restore points from before the command, and then that it runs.
    async fn begin<P: HeldProgram>(&self, program: &P) -> Result<(), P::Error> {
        let view = self.registry.view().await?;
        let obstacle = undo::obstacle(&view, self.definition, program.companions());
        let is_undoable = self.has_data() && obstacle.is_none();
        if is_undoable {
            program.isolate().await?;
            // With `max_lag`, the standbys' points could otherwise miss commits.
            program.replicate().await?;
        }
        // The time that is recorded next must find this state in the history.
        program.record_restore_point().await?;

        let view = self.registry.view().await?;
        let cluster = self.registry.cluster();
        let (me, now_ms) = (cluster.me(), cluster.wall().0);
        let app = view.app(self.app).filter(|_| self.has_data());
        let attempt = app.map(|app| Attempt::of((app, self.definition), me, now_ms, obstacle));
        let begin = |all: &mut Releases| {
            if let Some(update) = view.update(self.app).filter(|it| it.is_new_version()) {
                all.on_new_version(update.build, &release_version(&update.previous));
            }
            all.forget_rejected(&self.version, self.rejected_ms(&view));
            all.begin(&self.version, me, now_ms);
            all.attempt.clone_from(&attempt);
        };
        self.update(program, begin).await?;
        if !is_undoable {
            return Ok(());
        }

        self.await_standbys(&view).await?;
        let run = |all: &mut Releases| {
            let own = all.attempt.as_mut().filter(|it| it.began_ms == now_ms && it.is_open());
            own.into_iter().for_each(|it| it.stage = Stage::Running);
        };
        Ok(self.update(program, run).await?)
    }

    /// Waits until the nodes that could take over have their restore points.
    async fn await_standbys(&self, view: &View) -> Result<(), ClusterError> {
        let has_all = |node: &NodeId| {
            let mut parts = self.definition.database.keys();
            parts.all(|part| Replicas::of(view, self.app, part).is_in_sync(*node))
        };
        let nodes =
            Vec::from_iter(view.nodes().into_iter().filter(|it| view.is_up(*it)).filter(has_all));
        let is_waiting = |all: &mut Releases| {
            all.attempt.as_ref().is_some_and(|it| nodes.iter().any(|node| it.awaits(*node)))
        };
        let cluster = self.registry.cluster();
        let began_ms = cluster.wall().0;
        // The clock may be stepped in either direction.
        while cluster.wall().0.abs_diff(began_ms) < STANDBY_WAIT_MS
            && self.registry.update(&self.key, is_waiting).await?
        {
            cluster.sleep(STANDBY_POLL_MS).await;
        }
        Ok(())
    }

    async fn current_build(&self) -> Result<u64, ClusterError> {
        Ok(self.registry.app(self.app).await?.0.map_or(0, |app| app.build))
    }

    fn rejected_ms(&self, view: &View) -> Option<u64> {
        let (definition, at_ms) = rejected_release(view, self.app)?;
        (release_version(definition) == self.version).then_some(at_ms)
    }
}
