//! Restores one application's definition and databases from a backup into a running cluster.

use quorate_apps::record::App;
use quorate_apps::values::Name;
use quorate_cluster::client::Connection;

use crate::lifecycle::{self, Action};
use crate::restore_marker::{Failed, Mark};
use crate::start::set_hold;
use crate::{Error, Registry};

/// The backup's databases, as files on this node.
pub trait SavedDatabases {
    /// Why a step has failed.
    type Error;

    /// [Plans](super::plan) the restore of one database from its file, and performs it if it `is_confirmed`.
    async fn restore(&self, database: &Name, is_confirmed: bool) -> Result<(), Self::Error>;
}

/// Replaces the application `before`, if there is one, with `saved`, and leaves it stopped. If the saved data
/// is outdated, it is [held](crate::start) for the reason `hold`.
pub async fn replace<C: Connection, D: SavedDatabases>(
    registry: &Registry<C>,
    databases: &D,
    saved: &App,
    before: Option<&App>,
    hold: Option<&str>,
) -> Result<(), Error<D::Error>> {
    let name = &saved.definition.name;
    if before.is_some() {
        lifecycle::perform(registry, name, Action::Stop).await?;
    }
    // Even one database needs the mark, because the saved definition may not fit the current data.
    let mark = Mark::set(registry.cluster(), name).await?;
    let replace = async {
        replace_marked(registry, databases, saved, before).await?;
        set_hold(registry.cluster(), name, hold).await.map_err(|it| Failed::Halfway(it.into()))
    };
    mark.end(registry.cluster(), replace.await).await
}

async fn replace_marked<C: Connection, D: SavedDatabases>(
    registry: &Registry<C>,
    databases: &D,
    saved: &App,
    before: Option<&App>,
) -> Result<(), Failed<D::Error>> {
    define(registry, saved, true).await.map_err(Failed::Halfway)?;
    // The checks depend on the definition, so they can only follow it. All precede the first change of data.
    for database in saved.definition.database.keys() {
        let Err(refusal) = databases.restore(database, false).await else { continue };
        let undone = match before {
            Some(before) => define(registry, before, before.stopped).await,
            None => {
                registry.remove_app(&saved.definition.name).await.map(drop).map_err(Error::from)
            }
        };
        undone.map_err(Failed::Halfway)?;
        return Err(Failed::Unchanged(Error::Host(refusal)));
    }
    for database in saved.definition.database.keys() {
        let restored = databases.restore(database, true).await;
        restored.map_err(|error| Failed::Halfway(Error::Host(error)))?;
    }
    Ok(())
}

/// Writes the definition of `app`, and keeps the zones of the current record.
async fn define<C: Connection, E>(
    registry: &Registry<C>,
    app: &App,
    stopped: bool,
) -> Result<(), Error<E>> {
    let next = |current: Option<App>, build| {
        let zone = current.and_then(|current| current.zone);
        Ok(App { definition: app.definition.clone(), build, stopped, moved: None, zone })
    };
    registry.replace_app(&app.definition.name, next).await.map(drop)
}
