//! Performs a planned restore.
//!
//! The databases are replaced and replicated one by one, so a crash or a failover can leave some restored
//! and others not. With several, the application is therefore [marked](crate::restore_marker) first, and the mark is
//! removed only when every in-sync replica has them all.

use alloc::vec::Vec;

use quorate_apps::data::replicas;
use quorate_apps::definition::release::Releases;
use quorate_apps::record::deployment::release_key;
use quorate_apps::record::{App, Moved};
use quorate_apps::values::{Id, Name};
use quorate_cluster::client::{ClusterError, Connection};

use super::planning::{Plan, Target};
use crate::restore_marker::{Failed, Mark};
use crate::start::set_hold;
use crate::{Error, Refusal, Registry};

/// The time for which a program may wait to start again, after the time that it has to stop, in milliseconds.
const RESTART_MS: u64 = 60_000;

/// Why a database was not swapped.
#[derive(Debug)]
pub struct SwapError<E> {
    /// The cause.
    pub error: E,
    /// Whether the database is known to be as it was.
    pub is_unchanged: bool,
}

/// This node's replicas of one application.
pub trait Replicas {
    /// Why a step has failed.
    type Error;
    /// A new database beside the current one. The program cannot start until it is requested or dropped.
    type Staged;
    /// A swap that waits for the program's next start.
    type Swap;

    /// Writes the new database of a running program.
    async fn stage(&self, target: &Target) -> Result<Self::Staged, Self::Error>;
    /// Lets the program's next start swap the files, unless that is under another fencing `token`.
    fn request(&self, staged: Self::Staged, token: Option<u64>) -> Self::Swap;
    /// Waits for the result of a swap. Cancels it if it has not begun in time.
    async fn swapped(
        &self,
        swap: Self::Swap,
        timeout_ms: u64,
    ) -> Result<(), SwapError<Self::Error>>;
    /// Waits until the in-sync replicas have every change. Fails once this node is not the primary.
    async fn replicated(&self, database: &Name) -> Result<(), Self::Error>;
    /// Takes the application's lock, and calls [`offline::replace`](super::offline::replace).
    async fn replace_offline(&self, target: &Target, timeout_ms: u64) -> Result<(), Self::Error>;
}

/// A restore that has changed nothing yet. Dropping it cancels the restore.
#[derive(Debug)]
pub struct Staged<S> {
    plan: Plan,
    databases: Vec<S>,
}

impl Plan {
    /// Writes the new databases of a running program, which may take long.
    pub async fn stage<R: Replicas>(
        self,
        replicas: &R,
    ) -> Result<Staged<R::Staged>, Error<R::Error>> {
        let mut databases = Vec::new();
        if self.token.is_some() {
            for target in &self.targets {
                databases.push(replicas.stage(target).await.map_err(Error::Host)?);
            }
        } else if self.targets.len() > 1 && !self.app.stopped {
            return Err(Refusal::NotStopped.into());
        }
        Ok(Staged { plan: self, databases })
    }

    fn name(&self) -> &Name {
        &self.app.definition.name
    }

    async fn update_releases<C: Connection>(
        &self,
        registry: &Registry<C>,
        change: impl Fn(&mut Releases),
    ) -> Result<(), ClusterError> {
        let if_any = |all: &mut Releases| {
            if *all != Releases::default() {
                change(all);
            }
        };
        registry.update(&release_key(self.name()), if_any).await
    }

    /// Restarts the program on this node, which swaps its databases in between.
    async fn swap<C: Connection, R: Replicas>(
        &self,
        registry: &Registry<C>,
        replicas: &R,
        databases: Vec<R::Staged>,
    ) -> Result<(), Failed<R::Error>> {
        let token = self.token;
        bug!(restore_outlives_a_move => let token = None);
        let swaps = Vec::from_iter(databases.into_iter().map(|it| replicas.request(it, token)));
        let restart = |app: Option<App>, build| Ok(App { build, ..app.ok_or(Refusal::Missing)? });
        let mut first_error = registry.replace_app(self.name(), restart).await.err();
        let mut is_unchanged = true;
        // A write that seems to have failed may have restarted the program, so each swap is asked.
        for swap in swaps {
            let limit_ms = RESTART_MS + self.app.definition.stop_within.0;
            let timeout_ms = if first_error.is_none() { limit_ms } else { 0 };
            let result = replicas.swapped(swap, timeout_ms).await;
            is_unchanged &= result.as_ref().is_err_and(|it| it.is_unchanged);
            first_error = first_error.or(result.err().map(|it| Error::Host(it.error)));
        }
        match first_error {
            Some(error) if is_unchanged => Err(Failed::Unchanged(error)),
            Some(error) => Err(Failed::Halfway(error)),
            None => self.replicate(registry, replicas).await.map_err(Failed::Halfway),
        }
    }

    /// Waits until a failover can no longer undo the restore, however long the replicas take to copy it.
    async fn replicate<C: Connection, R: Replicas>(
        &self,
        registry: &Registry<C>,
        replicas: &R,
    ) -> Result<(), Error<R::Error>> {
        bug!(mark_is_removed_before_replication => return Ok(()));
        let me = registry.cluster().me();
        for Target { database, .. } in &self.targets {
            let view = registry.view().await?;
            // A single replica's commits may wait for others that are not there.
            let set = replicas::Replicas::of(&view, self.name(), database);
            if set.in_sync().any(|node| node != me) {
                replicas.replicated(database).await.map_err(Error::Host)?;
            }
        }
        Ok(())
    }

    async fn replace_offline<R: Replicas>(&self, replicas: &R) -> Result<(), Failed<R::Error>> {
        for target in &self.targets {
            let replaced = replicas.replace_offline(target, self.lock_timeout_ms).await;
            replaced.map_err(|error| Failed::Halfway(Error::Host(error)))?;
        }
        Ok(())
    }
}

impl<S> Staged<S> {
    /// Replaces the databases. The host must let this run to its end even if the operator leaves, because
    /// the application does not start in between.
    pub async fn perform<C: Connection, R: Replicas<Staged = S>>(
        self,
        registry: &Registry<C>,
        replicas: &R,
    ) -> Result<(), Error<R::Error>> {
        let Staged { plan, databases } = self;
        let cluster = registry.cluster();
        // This comes first, because a release that runs twice does less harm than one that is skipped.
        plan.update_releases(registry, |all| plan.times.undo_releases(all, plan.app.build)).await?;
        let mark = match plan.targets.len() {
            1 => None,
            _ => Some(Mark::set(cluster, plan.name()).await?),
        };
        let result = match plan.token {
            Some(_) => plan.swap(registry, replicas, databases).await,
            None => plan.replace_offline(replicas).await,
        };
        match mark {
            Some(mark) => mark.end(cluster, result).await?,
            None => result.map_err(|(Failed::Unchanged(error) | Failed::Halfway(error))| error)?,
        }
        if plan.token.is_none() {
            start_from_here(registry, plan.name()).await?;
        }
        // An earlier state of outdated data is outdated too, but a file may have replaced all of it.
        if plan.app.definition.database.len() == 1 && plan.targets[0].at_ms.is_none() {
            set_hold(cluster, plan.name(), None).await?;
        }
        let now_ms = cluster.wall().0;
        Ok(plan.update_releases(registry, |all| all.on_restored(now_ms)).await?)
    }
}

/// Places an application on this node, which alone has its new data. A new build clears earlier failures.
pub async fn start_from_here<C: Connection, E>(
    registry: &Registry<C>,
    name: &Name,
) -> Result<(), Error<E>> {
    let me = Id(registry.cluster().me());
    let is_placed = registry.view().await?.table(name).contains(&me);
    let move_here = |existing: Option<App>, at| {
        let existing = existing.ok_or(Refusal::Missing)?;
        let moved = (!is_placed || existing.moved.is_some()).then_some(Moved { to: me, at });
        Ok(App { build: at, moved, ..existing })
    };
    registry.replace_app(name, move_here).await.map(drop)
}
