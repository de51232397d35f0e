//! Chooses the databases that a restore replaces, and the time to which each goes back.

use alloc::vec;
use alloc::vec::Vec;

use quorate_apps::data::replicas::Replicas;
use quorate_apps::record::App;
use quorate_apps::values::Name;
use quorate_cluster::client::Connection;
use quorate_machine::NodeId;
use quorate_supervisor::restore::RestoreTimes;

use super::admission::{check_exact_state, check_sole_replica, lock_timeout_ms, token_here};
use crate::{Error, Refusal, Registry};

/// Time allowed between planning a restore and reading its restore points, in milliseconds.
const MERGE_MARGIN_MS: u64 = 60_000;

/// This node's restore points, and the file that the operator has named.
pub trait History {
    /// Why a database cannot be restored.
    type Error;

    /// Returns the time of the last restore point up to `at_ms`. Without a time, checks the file instead.
    /// The error may refer the operator to the `other` in-sync nodes.
    async fn restore_point(
        &self,
        app: &App,
        database: &Name,
        at_ms: Option<u64>,
        others: Vec<NodeId>,
    ) -> Result<Option<u64>, Self::Error>;

    /// Returns the time up to which the database's restore points have been merged into one an hour, or 0.
    async fn hourly_until_ms(&self, _: &App, _database: &Name) -> Result<u64, Self::Error> {
        Ok(0)
    }

    /// Returns the period of which a volume keeps one restore point at the age `age_ms`, or 0 for a database.
    fn period_ms(&self, _: &App, _database: &Name, _age_ms: u64) -> u64 {
        0
    }
}

/// One database of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Target {
    /// Its name.
    pub database: Name,
    /// The time to which it goes back, or `None` if the operator's file replaces it.
    pub at_ms: Option<u64>,
    /// The time of the restore point that this selects. They are seconds apart, so it is usually earlier.
    pub point_ms: Option<u64>,
}

/// A restore that this node may perform.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The application as it was read.
    pub app: App,
    /// The databases, in the order in which they are replaced. There is at least one.
    pub targets: Vec<Target>,
    /// The fencing token under which the program runs on this node, unless it runs nowhere.
    pub token: Option<u64>,
    pub(super) times: RestoreTimes,
    pub(super) lock_timeout_ms: u64,
}

impl Plan {
    /// Returns the time of the restored state, unless that is a file's. A restore to it chooses the same points.
    #[must_use]
    pub fn instant_ms(&self) -> Option<u64> {
        self.times.exact_ms().or(self.targets.iter().filter_map(|it| it.point_ms).max())
    }
}

/// Plans the restore of the `requested` database, or of all that belong together, to the time `at_ms`.
/// Without a time, the source is the operator's file.
pub async fn plan<C: Connection, H: History>(
    registry: &Registry<C>,
    history: &H,
    name: &Name,
    requested: Option<&Name>,
    mut at_ms: Option<u64>,
) -> Result<Plan, Error<H::Error>> {
    let me = registry.cluster().me();
    let view = registry.view().await?;
    let now_ms = registry.cluster().wall().0;
    let app = view.app(name).ok_or(Refusal::Missing)?;
    let databases = select(app, requested, at_ms.is_some())?;
    // A file may be from before any release.
    let requested_ms = at_ms.unwrap_or(0);
    let releases = view.deployments().releases.get(name);
    let mut times = RestoreTimes::new(releases, me, requested_ms, now_ms);
    if at_ms.is_some() {
        // The setting tells what is about to be merged, and the files what an earlier setting has merged.
        let minutes = app.definition.history.and_then(|it| it.minutes);
        times.on_hourly_points(
            minutes.map_or(0, |it| (now_ms + MERGE_MARGIN_MS).saturating_sub(it.0)),
        );
        for database in &databases {
            times.on_hourly_points(
                history.hourly_until_ms(app, database).await.map_err(Error::Host)?,
            );
        }
    }
    check_exact_state(&view, name, me, requested_ms, times.resolution_ms())?;
    let token = token_here(&view, app, me)?;
    let mut targets = Vec::new();
    for database in databases {
        let has_files = app.definition.is_archive(database) || app.definition.is_image(database);
        bug!(restore_leaves_the_files => if has_files && requested.is_none() { continue });
        if token.is_none() {
            check_sole_replica(&view, name, database, me)?;
        }
        let mut others = Vec::from_iter(Replicas::of(&view, name, database).in_sync());
        others.retain(|node| *node != me);
        let point_ms = history.restore_point(app, database, at_ms, others).await;
        let point_ms = point_ms.map_err(Error::Host)?;
        targets.push(Target { database: database.clone(), at_ms, point_ms });
        if let Some(point_ms) = point_ms {
            let age_ms = now_ms.saturating_sub(times.next_ms());
            times.set_period(history.period_ms(app, database, age_ms + MERGE_MARGIN_MS));
            let later_ms = Some(times.recorded_by_ms());
            let later = history.restore_point(app, database, later_ms, Vec::new()).await;
            times.on_points(has_files, point_ms, later.ok().flatten());
            at_ms = Some(times.next_ms());
        }
    }
    let lock_timeout_ms = lock_timeout_ms(&view, app);
    Ok(Plan { app: app.clone(), targets, token, times, lock_timeout_ms })
}

/// Returns the requested database, or the only one. An application goes back in time as a whole, and its
/// files come first. Only a database that can refer to no file may go back alone.
fn select<'a>(
    app: &'a App,
    requested: Option<&'a Name>,
    is_by_time: bool,
) -> Result<Vec<&'a Name>, Refusal> {
    let has_files = app.definition.archive().or(app.definition.volume_image()).is_some();
    let all: Vec<&Name> = app.definition.copy_order().collect();
    let names = || all.iter().copied().cloned().collect();
    match (requested, &all[..]) {
        (_, []) => Err(Refusal::NoData),
        (None, _) if is_by_time => Ok(all.into_iter().rev().collect()),
        (None, [only]) => Ok(vec![only]),
        (None, _) => Err(Refusal::WhichDatabase(names())),
        (Some(requested), _) if !all.contains(&requested) => {
            Err(Refusal::NoSuchDatabase(requested.clone(), names()))
        }
        (Some(_), [_, _, ..]) if has_files && is_by_time => Err(Refusal::PartsBelongTogether),
        (Some(requested), _) => Ok(vec![requested]),
    }
}
