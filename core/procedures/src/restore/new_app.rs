//! Restores an application that a running cluster does not have.
//!
//! One transaction *claims* the name: it defines the application as stopped, [marks](crate::restore_marker) it, and
//! writes its [`Arrival`]. So nobody else's application is replaced, and none starts without its data. A repeated
//! restore replaces data only while that mark is there, and only on the node that has begun, because that one may
//! merely be paused.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::record::deployment::restoring_key;
use quorate_apps::record::{App, Key, encode};
use quorate_apps::values::{Id, Name};
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::{Read, Request};
use quorate_cluster::registry::{Command, Compare, Op, Relation, Reply, Subject};
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::saved_app::{self, SavedDatabases};
use crate::keys::{Condition, Keys};
use crate::lifecycle::{self, Action};
use crate::restore_marker::is_marked;
use crate::{Error, Refusal, Registry};

/// Returns the key of an application's [`Arrival`].
#[must_use]
pub fn arrival_key(name: &Name) -> String {
    format!(".quorate/restored/app/{name}")
}

/// Where an application's data has come from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provenance {
    /// The mesh that had shipped it.
    pub mesh: String,
    /// The time up to which it has every commit.
    pub until_ms: u64,
}

/// The restore of one application. It stays afterwards, so that this cluster's backups lead to the
/// data until it has shipped some of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Arrival {
    /// The node that is writing the data, or was when it was interrupted.
    pub node: Option<Id>,
    /// Absent until the data has been read, and if there is none.
    pub data: Option<Provenance>,
    /// Whether it is to run.
    pub starts: bool,
    /// Whether nothing is left to do.
    pub is_finished: bool,
}

/// The applications of a backup.
pub trait SavedApps {
    /// Why a step has failed.
    type Error;
    /// One application's data, on this node.
    type Databases: SavedDatabases<Error = Self::Error>;

    /// Returns whether a node is still a member of the cluster.
    async fn is_member(&self, node: NodeId) -> Result<bool, Self::Error>;
    /// Returns an application's record, adapted to this cluster.
    async fn record(&self, name: &Name) -> Result<App, Self::Error>;
    /// Brings its program and its data to this node, which may take long.
    async fn fetch(&self, app: &App) -> Result<Fetched<Self::Databases>, Self::Error>;
}

/// An application's data.
#[derive(Debug)]
pub struct Fetched<D> {
    /// The files.
    pub databases: D,
    /// Absent if there are none.
    pub provenance: Option<Provenance>,
    /// The reason to [hold](crate::start) the application.
    pub hold: Option<String>,
}

/// What the cluster has under an application's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// Nothing.
    Absent,
    /// A restore has claimed it, and its data is missing. The arrival has this revision.
    Claimed(Arrival, u64),
    /// A restore has brought its data. The arrival has this revision.
    Restored(Arrival, u64),
    /// An application that no restore has brought.
    Foreign,
}

/// Reads the state of the name.
pub async fn state(cluster: &impl Connection, name: &Name) -> Result<State, ClusterError> {
    let read = Read::Linearizable;
    // The arrival comes first. A write that depends on the rest fails if another restore has acted since.
    let (_, item) = cluster.get_key(&arrival_key(name), read).await?;
    let (_, app) = cluster.get_key(&Key::App(name.clone()).text(), read).await?;
    let Some(app) = app else { return Ok(State::Absent) };

    // An earlier arrival is that of an application which has been removed.
    let Some(item) = item.filter(|it| it.mod_revision >= app.create_revision) else {
        return Ok(State::Foreign);
    };
    let arrival: Arrival =
        serde_json::from_slice(&item.value).map_err(|_| ClusterError::BadReply)?;
    let lacks_data = !arrival.is_finished && is_marked(cluster, name, read).await?;
    bug!(repeated_restore_replaces_live_data => let lacks_data = !arrival.is_finished);
    Ok(match lacks_data {
        true => State::Claimed(arrival, item.mod_revision),
        false => State::Restored(arrival, item.mod_revision),
    })
}

/// Restores the application `name`, or does what is left of that.
pub async fn restore<C: Connection, S: SavedApps>(
    registry: &Registry<C>,
    saved: &S,
    name: &Name,
) -> Result<Arrival, Error<S::Error>> {
    let cluster = registry.cluster();
    let own = Arrival { node: Some(Id(cluster.me())), ..Arrival::default() };
    let (app, revision) = match state(cluster, name).await? {
        State::Foreign => return Err(Refusal::WasNotRestored.into()),
        State::Restored(arrival, revision) => {
            return finish(registry, name, arrival, revision).await;
        }
        State::Absent => {
            let app = saved.record(name).await.map_err(Error::Host)?;
            let claimed = claim(cluster, &app, &own).await?;
            (app, claimed.ok_or(Refusal::WasNotRestored)?)
        }
        State::Claimed(arrival, revision) => {
            let other = other_owner(saved, cluster.me(), arrival.node).await;
            if let Some(node) = other.map_err(Error::Host)? {
                return Err(Refusal::ContinuesOn(node).into());
            }
            let app = saved.record(name).await.map_err(Error::Host)?;
            (app, write(cluster, name, &own, revision).await?)
        }
    };

    let fetched = match saved.fetch(&app).await {
        Ok(fetched) => fetched,
        Err(error) => return Err(give_up(cluster, name, own, revision, Error::Host(error)).await),
    };
    let starts = !app.stopped && fetched.hold.is_none();
    let arrival = Arrival { data: fetched.provenance, starts, ..own };
    // The operator may have removed the application during the download, and deployed another.
    if !matches!(state(cluster, name).await?, State::Claimed(..)) {
        return Err(Refusal::WasNotRestored.into());
    }
    let revision = write(cluster, name, &arrival, revision).await?;

    let claimed = App { stopped: true, ..app };
    let hold = fetched.hold.as_deref();
    match saved_app::replace(registry, &fetched.databases, &claimed, Some(&claimed), hold).await {
        Ok(()) => finish(registry, name, arrival, revision).await,
        Err(error) => Err(give_up(cluster, name, arrival, revision, error).await),
    }
}

/// Returns the `owner` of a restore if that is another member, which may be at work.
pub(super) async fn other_owner<S: SavedApps>(
    saved: &S,
    me: NodeId,
    owner: Option<Id>,
) -> Result<Option<NodeId>, S::Error> {
    bug!(paused_restore_is_taken_over => return Ok(None));
    let Some(Id(other)) = owner.filter(|it| it.0 != me) else { return Ok(None) };
    Ok(saved.is_member(other).await?.then_some(other))
}

/// Returns the revision of the claim, or `None` if the name is taken.
async fn claim(
    cluster: &impl Connection,
    app: &App,
    arrival: &Arrival,
) -> Result<Option<u64>, ClusterError> {
    let name = &app.definition.name;
    let key = Key::App(name.clone()).text();
    let is_absent = Compare {
        key: key.clone().into(),
        subject: Subject::ModRevision(0),
        relation: Relation::Equal,
    };
    let compare = Vec::from([is_absent]);
    bug!(restore_claims_a_deployed_name => let compare = Vec::new());

    let definition = app.definition.clone();
    let stopped = App { definition, build: app.build, stopped: true, moved: None, zone: None };
    let records = [
        (key, encode(&stopped)),
        (restoring_key(name), Vec::new()),
        (arrival_key(name), encode(arrival)),
    ];
    let put = |(key, value): (String, Vec<u8>)| Op::Put {
        key: key.into(),
        value: value.into(),
        lease: None,
    };
    let then = records.into_iter().map(put).collect();
    let txn = Command::Txn { compare, then, otherwise: Vec::new(), fence: None };
    match cluster.request(Request::Change(txn)).await? {
        Reply::Txn { held, revision, .. } => Ok(held.then_some(revision)),
        _ => Err(ClusterError::BadReply),
    }
}

async fn write(
    cluster: &impl Connection,
    name: &Name,
    arrival: &Arrival,
    previous: u64,
) -> Result<u64, ClusterError> {
    let unchanged = Condition::Revision(previous);
    Ok(cluster.put_key(&arrival_key(name), encode(arrival), unchanged).await?.revision)
}

/// Lets any node continue, such as one that is eligible. Returns `error`.
async fn give_up<E>(
    cluster: &impl Connection,
    name: &Name,
    arrival: Arrival,
    revision: u64,
    error: Error<E>,
) -> Error<E> {
    // If this fails, the restore continues on this node.
    if !matches!(state(cluster, name).await, Ok(State::Foreign | State::Absent) | Err(_)) {
        let _ = write(cluster, name, &Arrival { node: None, ..arrival }, revision).await;
    }
    error
}

async fn finish<C: Connection, E>(
    registry: &Registry<C>,
    name: &Name,
    arrival: Arrival,
    revision: u64,
) -> Result<Arrival, Error<E>> {
    if arrival.is_finished {
        return Ok(arrival);
    }
    if arrival.starts {
        lifecycle::perform::<C, E>(registry, name, Action::Start).await?;
    }
    let finished = Arrival { node: None, is_finished: true, ..arrival };
    write(registry.cluster(), name, &finished, revision).await?;
    Ok(finished)
}
