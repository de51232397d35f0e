//! The records of applications and nodes in the registry.

use alloc::format;
use alloc::vec::Vec;

use quorate_apps::definition::partition_data::Location;
use quorate_apps::deploy::Change;
use quorate_apps::lifecycle::agent::Entry;
use quorate_apps::record::deployment::{release_key, restoring_key};
use quorate_apps::record::stop;
use quorate_apps::record::update::Update;
use quorate_apps::record::{APPS, App, Card, Key, NODES, View, encode};
use quorate_apps::ring::Partition;
use quorate_apps::ring::registry::{Owner, RingKey, RingMember};
use quorate_apps::values::Name;
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::{self, Read, Request};
use quorate_cluster::registry::{self, Command, Fence, Item, Reply};
use quorate_machine::NodeId;
use quorate_supervisor::registry::{write_app, write_change, write_update};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::keys::{Condition, Keys, conflict};
use crate::{Error, Refusal};

/// Maximum number of attempts at an update that conflicts with concurrent writes.
const MAX_ATTEMPTS: u32 = 5;

/// Access to the application and node records in a cluster's registry.
#[derive(Clone, Debug)]
pub struct Registry<C> {
    cluster: C,
}

impl<C: Connection> Registry<C> {
    /// Creates a handle to the registry of `cluster`.
    #[must_use]
    pub fn new(cluster: C) -> Registry<C> {
        Registry { cluster }
    }

    /// Returns the cluster, with this handle's timeout.
    #[must_use]
    pub fn cluster(&self) -> &C {
        &self.cluster
    }

    /// Loads all application and node records, and returns them with the revision from which a
    /// watch delivers later changes.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error if a read fails.
    pub async fn load(&self, read: Read) -> Result<(u64, Vec<Entry>), ClusterError> {
        self.load_from(&[APPS, NODES], read).await
    }

    /// Like `load`, for the keys that start with one of `prefixes`.
    pub async fn load_from(
        &self,
        prefixes: &[&str],
        read: Read,
    ) -> Result<(u64, Vec<Entry>), ClusterError> {
        let mut first = None;
        let mut all = Vec::new();
        for prefix in prefixes {
            let (revision, items) = self.cluster.list_keys(prefix, read).await?;
            first.get_or_insert(revision);
            all.extend(items.iter().map(|item| (item.key.to_vec(), Some(item.value.to_vec()))));
        }
        Ok((first.unwrap_or(0) + 1, all))
    }

    /// Returns a view of all application and node records, from linearizable reads.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error if a read fails.
    pub async fn view(&self) -> Result<View, ClusterError> {
        self.read(&[APPS, NODES], Read::Linearizable).await
    }

    /// Like [`view`](Self::view), but it may lack the nodes and the other applications.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error if a read fails.
    pub async fn view_of(&self, name: &Name) -> Result<View, ClusterError> {
        self.read(&[&Key::App(name.clone()).text()], Read::Linearizable).await
    }

    /// Returns a view of all application and node records from this node's replica. It needs no
    /// quorum, and may be stale.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error if a read fails.
    pub async fn heard(&self) -> Result<View, ClusterError> {
        self.read(&[APPS, NODES], Read::Local).await
    }

    /// Returns the members of the cluster to which this node has no connection.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped.
    pub async fn unreachable(&self) -> Result<Vec<NodeId>, ClusterError> {
        let members = self.cluster.levels().await?.members.into_iter();
        Ok(members.filter(|(_, level)| level.is_none()).map(|(node, _)| node).collect())
    }

    /// Returns those of them that may run an older version.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped.
    pub async fn unverified(&self) -> Result<Vec<NodeId>, ClusterError> {
        Ok(self.cluster.levels().await?.unverified)
    }

    async fn read(&self, prefixes: &[&str], read: Read) -> Result<View, ClusterError> {
        let (_, all) = self.load_from(prefixes, read).await?;
        let mut view = View::default();
        all.iter().for_each(|(key, value)| view.take(key, value.as_deref()));
        Ok(view)
    }

    /// Returns an application, the revision of its last change (0 if it does not exist), and the
    /// registry's revision.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error if the read fails.
    pub async fn app(&self, name: &Name) -> Result<(Option<App>, u64, u64), ClusterError> {
        let key = Key::App(name.clone()).text();
        let (revision, item) = self.cluster.get_key(&key, Read::Linearizable).await?;
        let Some(item) = item else { return Ok((None, 0, revision)) };
        let mut view = View::default();
        view.take(key.as_bytes(), Some(&item.value));
        Ok((view.app(name).cloned(), item.mod_revision, revision))
    }

    /// Returns an application from this node's replica. It needs no quorum, and may be stale.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error if the read fails.
    pub async fn heard_app(&self, name: &Name) -> Result<Option<App>, ClusterError> {
        let key = Key::App(name.clone()).text();
        let (_, item) = self.cluster.get_key(&key, Read::Local).await?;
        let mut view = View::default();
        view.take(key.as_bytes(), item.as_ref().map(|item| &item.value[..]));
        Ok(view.app(name).cloned())
    }

    /// Writes an application that this zone takes over from another, if its revision is still
    /// `previous`. The node `first`, which alone has the databases, becomes the only member of each
    /// in-sync set.
    ///
    /// # Errors
    ///
    /// Fails if the application has changed since `previous`, or the cluster returns an error.
    pub async fn take(&self, app: &App, previous: u64, first: NodeId) -> Result<(), ClusterError> {
        self.compare_and_swap(write_app(app, previous, Some(first)), previous).await
    }

    /// Writes an application with the record of its last update, if its revision is still `previous`.
    ///
    /// # Errors
    ///
    /// Fails if the application has changed since `previous`, or the cluster returns an error.
    pub async fn put_update(
        &self,
        app: &App,
        update: Option<&Update>,
        previous: u64,
    ) -> Result<(), ClusterError> {
        self.compare_and_swap(write_update(app, update, previous), previous).await
    }

    /// Writes `change`, if the application's revision is still `previous`, and none of its other records
    /// has been written since the revision `read`.
    ///
    /// # Errors
    ///
    /// Fails if one has changed, or the cluster returns an error.
    pub async fn put_change(
        &self,
        change: &Change,
        previous: u64,
        read: u64,
    ) -> Result<(), ClusterError> {
        self.compare_and_swap(write_change(change, previous, read), previous).await
    }

    /// Changes the JSON record at `key` with a compare-and-swap, and returns what `change` does. A record
    /// that does not exist is the default, and one that stays the same is not written.
    pub async fn update<R: Clone + Default + PartialEq + Serialize + DeserializeOwned, T>(
        &self,
        key: &str,
        change: impl Fn(&mut R) -> T,
    ) -> Result<T, ClusterError> {
        self.update_fenced(key, None, change).await
    }

    /// Like [`update`](Self::update), but with a `fence` it writes only while that lock is held.
    pub(crate) async fn update_fenced<R, T>(
        &self,
        key: &str,
        fence: Option<&Fence>,
        change: impl Fn(&mut R) -> T,
    ) -> Result<T, ClusterError>
    where
        R: Clone + Default + PartialEq + Serialize + DeserializeOwned,
    {
        let mut attempts = 0;
        loop {
            let (_, item) = self.cluster.get_key(key, Read::Linearizable).await?;
            let decoded = item.as_ref().map(|item| serde_json::from_slice(&item.value)).transpose();
            let before: R = decoded.map_err(|_| ClusterError::BadReply)?.unwrap_or_default();
            let mut record = before.clone();
            let result = change(&mut record);
            if record == before {
                return Ok(result);
            }
            let revision = item.map_or(0, |item| item.mod_revision);
            let unchanged = match fence {
                Some(fence) => Condition::FencedRevision(revision, fence.clone()),
                None => Condition::Revision(revision),
            };
            attempts += 1;
            match self.cluster.put_key(key, encode(&record), unchanged).await {
                Err(error) if conflict(&error).is_some() && attempts < MAX_ATTEMPTS => {}
                written => return written.map(|_| result),
            }
        }
    }

    async fn compare_and_swap(&self, txn: Command, previous: u64) -> Result<(), ClusterError> {
        match self.cluster.request(Request::Change(txn)).await? {
            Reply::Txn { held: true, .. } => Ok(()),
            _ => {
                let stale = registry::Refusal::StaleRevision { current: previous };
                Err(cluster::Error::Refused(stale).into())
            }
        }
    }

    /// Writes an application, if its revision is still `previous`.
    ///
    /// # Errors
    ///
    /// Fails if the application has changed since `previous`, or the cluster returns an error.
    pub async fn put_app(&self, app: &App, previous: u64) -> Result<(), ClusterError> {
        let key = Key::App(app.definition.name.clone()).text();
        self.cluster.put_key(&key, encode(app), Condition::Revision(previous)).await.map(drop)
    }

    /// Replaces an application's record with a compare-and-swap, and returns the new one. `next` gets
    /// the current record and the registry's revision, and is called again after a concurrent write.
    pub async fn replace_app<E>(
        &self,
        name: &Name,
        mut next: impl FnMut(Option<App>, u64) -> Result<App, Error<E>>,
    ) -> Result<App, Error<E>> {
        let mut attempts = 0;
        loop {
            let (existing, previous, revision) = self.app(name).await?;
            // Writing back a record that this version cannot decode would lose it.
            if existing.is_none() && previous > 0 {
                return Err(Refusal::TooNew.into());
            }
            let app = next(existing, revision)?;
            attempts += 1;
            match self.put_app(&app, previous).await {
                Err(error) if conflict(&error).is_some() && attempts < MAX_ATTEMPTS => {}
                written => return Ok(written.map(|()| app)?),
            }
        }
    }

    /// Removes an application. Returns whether it existed.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error if a request fails.
    pub async fn remove_app(&self, name: &Name) -> Result<bool, ClusterError> {
        let key = Key::App(name.clone()).text();
        let existed = self.cluster.delete_key(&key, Condition::Always).await?;
        self.cluster.delete_key(&Key::Update(name.clone()).text(), Condition::Always).await?;
        self.delete_partition_keys(name, RingKey::Word(0)).await?;
        // The next application of this name may start with other data.
        self.cluster.delete_key(&release_key(name), Condition::Always).await?;
        for kind in ["deploy", "job", "certificate"] {
            self.cluster.delete_keys(&format!("{APPS}{name}/{kind}/")).await?;
        }
        // An unfinished stop needs its record, which keeps a successor of the same name from overlapping.
        let view = self.view().await?;
        for (node, _) in view.stops(name).filter(|(_, it)| it.is_over) {
            self.cluster.delete_key(&stop::key(name, node), Condition::Always).await?;
        }
        self.delete_partition_keys(name, RingKey::Data(0)).await?;
        self.cluster.delete_key(&restoring_key(name), Condition::Always).await?;
        Ok(existed)
    }

    /// Returns the owner of a ring's partition with its fencing token, and that node's registration
    /// in the ring.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error if a read fails.
    pub async fn owner(
        &self,
        name: &Name,
        partition: Partition,
    ) -> Result<(Option<(Owner, u64)>, RingMember), ClusterError> {
        let get = async |slot| {
            let key = Key::Ring(name.clone(), slot).text();
            Ok::<_, ClusterError>(self.cluster.get_key(&key, Read::Linearizable).await?.1)
        };
        let item = get(RingKey::Owner(partition)).await?;
        let read =
            |item: Item| Some((serde_json::from_slice(&item.value).ok()?, item.mod_revision));
        let Some((owner, token)) = item.and_then(read) else {
            return Ok((None, RingMember::default()));
        };
        let owner: Owner = owner;
        let seat = get(RingKey::Seat(owner.node.0)).await?;
        let location = get(RingKey::Data(partition)).await?;
        let location =
            location.and_then(|item| serde_json::from_slice::<Location>(&item.value).ok());
        // The program does not have the partition until its directory has arrived.
        if location.is_some_and(|it| it.node != owner.node) {
            return Ok((None, RingMember::default()));
        }
        let seat = seat.and_then(|item| serde_json::from_slice(&item.value).ok());
        Ok((Some((owner, token)), seat.unwrap_or_default()))
    }

    /// Deletes the key `first` of a ring's partition 0, and that of every other partition.
    async fn delete_partition_keys(&self, name: &Name, first: RingKey) -> Result<(), ClusterError> {
        let prefix = Key::Ring(name.clone(), first).text();
        self.cluster.delete_keys(prefix.trim_end_matches('0')).await
    }

    /// Applies `change` to a node's record with a compare-and-swap, and returns the new record.
    ///
    /// # Errors
    ///
    /// Fails if the record was changed concurrently, or the cluster returns an error.
    pub async fn change_card(
        &self,
        node: NodeId,
        change: impl FnOnce(&mut Card),
    ) -> Result<Card, ClusterError> {
        let key = Key::Card(node).text();
        let (_, item) = self.cluster.get_key(&key, Read::Linearizable).await?;
        let mut view = View::default();
        let mut previous = 0;
        if let Some(item) = item {
            view.take(key.as_bytes(), Some(&item.value));
            previous = item.mod_revision;
        }
        let mut card = view.card(node).cloned().unwrap_or_default();
        change(&mut card);
        self.cluster.put_key(&key, encode(&card), Condition::Revision(previous)).await?;
        Ok(card)
    }
}
