//! Procedures that read and write application records in the registry.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;
use quorate_apps::deploy::{self, Change};
use quorate_apps::record::{self, App, Key, Synced, View, encode};
use quorate_apps::values::{Id, Name};
use quorate_cluster::client::{Port, TIMEOUT_MS};
use quorate_cluster::cluster::{Error, Read, Request};
use quorate_cluster::registry::{
    Command, Compare, Item, Op, Query, Refusal, Relation, Reply, Subject,
};
use quorate_machine::NodeId;
use quorate_replication::InSync;

use crate::io::Io;

/// Maximum attempts to update a record when concurrent writes conflict.
const MAX_ATTEMPTS: u32 = 5;

/// Converts the record of an in-sync set to the form that the replication machine uses.
#[must_use]
pub fn in_sync(Synced { token, primary, members, .. }: Synced) -> InSync {
    InSync { token, primary: primary.0, members: members.into_iter().map(|id| id.0).collect() }
}

/// Returns whether the in-sync set `set` belongs to a removed application, whose name was used again
/// at the revision `app_created`.
#[must_use]
pub fn is_left_over(set: &Item, app_created: u64) -> bool {
    set.mod_revision < app_created
}

/// Returns the transaction that writes `app` if its revision is still `previous`. With `first`,
/// this zone takes the application over from another: that node, which alone has the databases,
/// becomes the only member of each in-sync set.
#[must_use]
pub fn write_app(app: &App, previous: u64, first: Option<NodeId>) -> Command {
    let name = &app.definition.name;
    let mut then = Vec::new();
    if let Some(first) = first.map(Id) {
        let synced = encode(&Synced::new(0, first, [first].into()));
        let keys = app.definition.database.keys().map(|of| Key::Database(name.clone(), of.clone()));
        then.extend(keys.map(|key| put(&key, synced.clone())));
    }
    write_with(app, previous, then)
}

/// Returns the transaction that writes `app` and the record of its last update, if the revision of
/// `app` is still `previous`.
#[must_use]
pub fn write_update(app: &App, update: Option<&record::update::Update>, previous: u64) -> Command {
    write_with(app, previous, vec![update_op(app, update)])
}

/// Returns the transaction that writes `change`, if the revision of the application is still `previous`,
/// and none of the deploys has been written since the revision `read`.
#[must_use]
pub fn write_change(change: &Change, previous: u64, read: u64) -> Command {
    let app_key = Key::App(change.name.clone());
    let mut compare = vec![has_revision(app_key.text(), Relation::Equal, previous)];
    let mut then = Vec::new();
    if let Some((app, update)) = &change.app {
        then.extend([put(&app_key, encode(app)), update_op(app, update.as_ref())]);
    }
    for (number, record) in &change.deploys {
        let key = deploy::key(&change.name, *number);
        compare.push(has_revision(key.clone(), Relation::Less, read + 1));
        then.push(match record {
            Some(record) => Op::Put { key: key.into(), value: encode(record).into(), lease: None },
            None => Op::Delete { key: key.into() },
        });
    }
    Command::Txn { compare, then, otherwise: Vec::new(), fence: None }
}

fn update_op(app: &App, update: Option<&record::update::Update>) -> Op {
    let key = Key::Update(app.definition.name.clone());
    match update {
        Some(update) => put(&key, encode(update)),
        None => Op::Delete { key: key.text().into() },
    }
}

fn has_revision(key: String, relation: Relation, revision: u64) -> Compare {
    Compare { key: key.into(), subject: Subject::ModRevision(revision), relation }
}

fn put(key: &Key, value: Vec<u8>) -> Op {
    Op::Put { key: key.text().into(), value: value.into(), lease: None }
}

fn write_with(app: &App, previous: u64, mut then: Vec<Op>) -> Command {
    let key = Key::App(app.definition.name.clone());
    then.insert(0, put(&key, encode(app)));
    let unchanged = has_revision(key.text(), Relation::Equal, previous);
    Command::Txn { compare: vec![unchanged], then, otherwise: Vec::new(), fence: None }
}

/// The error for a reply of the wrong kind, which leaves the request's outcome unknown.
fn bad_reply() -> Error {
    Error::Unknown(<_>::default())
}

/// A linearizable read of one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Get(u64);

impl Get {
    pub(crate) fn start(port: &mut Port, key: &Key) -> Get {
        Get(port.query(Query::Get { key: key.text().into() }))
    }

    pub(crate) fn app(port: &mut Port, name: &Name) -> Get {
        Get::start(port, &Key::App(name.clone()))
    }

    pub(crate) fn poll(self, port: &mut Port) -> Option<Result<Option<Item>, Error>> {
        Some(port.answer(self.0)?.and_then(|reply| match reply {
            Reply::Value { item, .. } => Ok(item),
            _ => Err(bad_reply()),
        }))
    }

    /// Returns the application and the revision of its last change, which is 0 if it does not
    /// exist. A record that a later version wrote has a revision but no application.
    pub(crate) fn poll_app(self, io: &mut Io<'_>) -> Option<Result<(Option<App>, u64), Error>> {
        let item = self.poll(io.port)?;
        let decode = |item: Item| (io.decoded.item(&item).app(io.app).cloned(), item.mod_revision);
        Some(item.map(|item| item.map_or((None, 0), decode)))
    }
}

/// Lists all keys with some prefixes, page by page.
#[derive(Clone, Debug)]
pub(crate) struct List {
    /// The prefixes that remain, the current one last.
    prefixes: Vec<Bytes>,
    read: Read,
    timeout_ms: u64,
    ticket: u64,
    revision: Option<u64>,
    items: Vec<Item>,
}

impl List {
    pub(crate) fn start(
        port: &mut Port,
        prefixes: Vec<Bytes>,
        read: Read,
        timeout_ms: u64,
    ) -> List {
        let mut list =
            List { prefixes, read, timeout_ms, ticket: 0, revision: None, items: Vec::new() };
        list.request(port, None);
        list
    }

    /// Starts a linearizable read of the keys of one application.
    pub(crate) fn app(port: &mut Port, name: &Name) -> List {
        List::start(
            port,
            vec![Key::App(name.clone()).text().into()],
            Read::Linearizable,
            TIMEOUT_MS,
        )
    }

    fn request(&mut self, port: &mut Port, after: Option<Bytes>) {
        let prefix = self.prefixes.last().expect("a prefix remains").clone();
        let query = Query::List { prefix, after, limit: u32::MAX, keys_only: false };
        self.ticket = port.ask(Request::Query { query, read: self.read }, self.timeout_ms);
    }

    /// Returns the revision of the first page, and all items.
    pub(crate) fn poll(&mut self, port: &mut Port) -> Option<Result<(u64, Vec<Item>), Error>> {
        let (revision, items, more) = match port.answer(self.ticket)? {
            Ok(Reply::Items { revision, items, more }) => (revision, items, more),
            other => return Some(Err(other.err().unwrap_or_else(bad_reply))),
        };
        let first = *self.revision.get_or_insert(revision);
        let after = items.last().filter(|_| more).map(|item| item.key.clone());
        self.items.extend(items);
        if after.is_none() {
            self.prefixes.pop();
        }
        if self.prefixes.is_empty() {
            return Some(Ok((first, core::mem::take(&mut self.items))));
        }
        self.request(port, after);
        None
    }

    /// Like [`poll`](Self::poll), for a list of one prefix.
    pub(crate) fn poll_view(&mut self, io: &mut Io<'_>) -> Option<Result<View, Error>> {
        Some(self.poll(io.port)?.map(|(_, items)| io.decoded.list(&items).clone()))
    }
}

/// What to do with an application record that an [`Update`] has read and changed.
pub(crate) enum Edit {
    /// Write it, if it has changed.
    Write,
    /// Write it, and make this node the only in-sync replica: see [`write_app`].
    TakeOver(NodeId),
    /// Leave the registry as it is.
    Abort,
}

/// Why an [`Update`] failed.
#[derive(Clone, Debug)]
pub(crate) enum UpdateError {
    /// The application does not exist.
    Missing,
    Aborted,
    Cluster(Error),
}

impl UpdateError {
    pub(crate) fn text(&self) -> String {
        match self {
            UpdateError::Missing => "the application was removed".to_string(),
            UpdateError::Aborted => "the application has changed".to_string(),
            UpdateError::Cluster(error) => format!("cannot update the registry: {error}"),
        }
    }
}

/// A linearizable read-modify-write of an application record, retried on conflicts.
#[derive(Clone, Debug)]
pub(crate) struct Update {
    attempts: u32,
    phase: UpdatePhase,
}

#[derive(Clone, Debug)]
enum UpdatePhase {
    Reading(Get),
    Writing { ticket: u64, app: Box<App>, previous: u64 },
}

impl Update {
    pub(crate) fn start(port: &mut Port, name: &Name) -> Update {
        Update { attempts: 1, phase: UpdatePhase::Reading(Get::app(port, name)) }
    }

    /// Returns the record as it is in the registry afterwards. `change` is called after each read.
    pub(crate) fn poll(
        &mut self,
        io: &mut Io<'_>,
        change: impl FnOnce(&mut App) -> Edit,
    ) -> Option<Result<App, UpdateError>> {
        match &self.phase {
            UpdatePhase::Reading(get) => {
                let (before, previous) = match get.poll_app(io)? {
                    Ok((Some(app), previous)) => (app, previous),
                    Ok((None, _)) => return Some(Err(UpdateError::Missing)),
                    Err(error) => return Some(Err(UpdateError::Cluster(error))),
                };
                let mut app = Box::new(before.clone());
                let first = match change(&mut app) {
                    Edit::Abort => return Some(Err(UpdateError::Aborted)),
                    Edit::Write if *app == before => return Some(Ok(before)),
                    Edit::Write => None,
                    Edit::TakeOver(node) => Some(node),
                };
                let ticket = io.port.change(write_app(&app, previous, first));
                self.phase = UpdatePhase::Writing { ticket, app, previous };
                None
            }
            UpdatePhase::Writing { ticket, app, previous } => {
                let error = match io.port.answer(*ticket)? {
                    Ok(Reply::Txn { held: true, .. }) => return Some(Ok((**app).clone())),
                    Ok(_) => Error::Refused(Refusal::StaleRevision { current: *previous }),
                    Err(error) => error,
                };
                if self.attempts == MAX_ATTEMPTS {
                    return Some(Err(UpdateError::Cluster(error)));
                }
                self.attempts += 1;
                self.phase = UpdatePhase::Reading(Get::app(io.port, &app.definition.name));
                None
            }
        }
    }
}
