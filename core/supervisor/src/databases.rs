//! An application's replicas on this node: when they are open, whether they may become primaries,
//! and their in-sync sets in the registry.

use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_apps::data::copies::next_limit;
use quorate_apps::data::first_start;
use quorate_apps::data::replicas::{Replicas, STALLED, are_complete_where_placed};
use quorate_apps::definition::Definition;
use quorate_apps::record::{CopyReport, Key, State, Synced, View, encode};
use quorate_apps::values::{Id, Name};
use quorate_cluster::registry::{Command, Fence, Item};
use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};
use quorate_replication::local::Status;
use quorate_replication::{InSync, Registered};

use crate::io::{Io, Shared};
use crate::message::{Event, Notice, ReplicaContext};
use crate::probe::Probe;
use crate::registry::{Get, in_sync, is_left_over};

/// Interval between attempts to replace a leftover in-sync set, in milliseconds.
const START_OVER_MS: u64 = 500;

/// Time that the last primary of a stopped application with `files` gets to start it, in milliseconds.
const HEAD_START_MS: u64 = 5_000;

/// Converts the registry's item for an in-sync set.
pub(crate) fn registered(item: Option<&Item>) -> Registered {
    let synced: Option<Synced> = item.and_then(|item| serde_json::from_slice(&item.value).ok());
    Registered {
        revision: item.map_or(0, |item| item.mod_revision),
        max_copies: synced.as_ref().and_then(|it| it.max_copies),
        in_sync: synced.map(in_sync),
    }
}

/// Returns whether the replicas of application `name` belong on node `me`.
pub(crate) fn are_wanted(view: &View, name: &Name, me: NodeId) -> bool {
    // A program that is stopping may commit until it has exited.
    let is_at_work = view.reports(name).any(|(_, report)| report.is_at_work());
    let Some(app) = view.app(name) else { return is_at_work };
    let mut databases = app.definition.database.keys().peekable();
    // An in-sync replica stays open until the primary has taken it out of the set.
    databases.peek().is_some()
        && (app.has_copies() || is_at_work)
        && (view.table(name).contains(&Id(me))
            || databases.any(|of| Replicas::of(view, name, of).is_in_sync(me))
            || first_start::is_asked(view, name, me))
}

/// Why a program's commits cannot be acknowledged.
#[derive(Debug)]
pub(crate) enum Detached {
    NotOpen,
    Damaged,
    TakenOver,
    Failed,
}

impl core::fmt::Display for Detached {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Detached::NotOpen => "its databases are not open on this node yet",
            Detached::Damaged => "its database is damaged on this node",
            Detached::TakenOver => "another node has taken over its database",
            Detached::Failed => "its database replica has failed",
        })
    }
}

/// The open replicas of one application.
#[derive(Clone, Debug)]
pub(crate) struct Databases {
    pub(crate) definition: Arc<Definition>,
    replicas: SortedMap<Name, Replica>,
    /// Whether any node has run the application since the replicas were opened.
    has_run: bool,
    /// Until when this node leaves the start to the last primary.
    head_start_ends: Time,
    /// The version of the view from which `has_run` and the contexts were computed.
    view_version: Option<u64>,
}

#[derive(Clone, Debug, Default)]
struct Replica {
    status: Option<Status>,
    /// The opening of the replica in which its file was last attached to a program.
    attached_in: Option<u64>,
    is_promotable: bool,
    context: Option<ReplicaContext>,
    /// The revision of the last in-sync set that was passed on from the mirror.
    revision: Option<u64>,
    /// The highest revision that was passed on, with its limit on `copies`.
    limit: (u64, Option<u32>),
    /// The highest fencing token of the in-sync sets that were passed on.
    token: u64,
    /// The opening and serial number of the last write request that was started.
    last_write: Option<(u64, u64)>,
    write: Option<SetWrite>,
    start_over: StartOver,
    probe: Probe,
    /// The host's last report about the replica.
    report: Option<Vec<u8>>,
}

/// What the limit on `copies` depends on.
#[derive(Clone, Copy, Debug)]
struct Cluster<'a> {
    view: &'a View,
    size: Option<usize>,
}

impl Cluster<'_> {
    /// Returns the record of `set`, which replaces one with the limit `previous`.
    fn record(self, app: &Name, set: &InSync, previous: Option<u32>) -> Synced {
        let members = set.members.iter().copied().map(Id).collect();
        let max_copies = next_limit(self.view, app, &members, previous, self.size);
        Synced { token: set.token, primary: Id(set.primary), members, max_copies }
    }
}

/// A compare-and-swap of the in-sync set, followed by a read of whatever is there afterwards.
#[derive(Clone, Copy, Debug)]
enum SetWrite {
    Writing { ticket: u64, members: usize },
    Reading(Get),
}

impl SetWrite {
    fn start(io: &mut Io<'_>, name: &Name, set: &Synced, revision: u64) -> SetWrite {
        let key = Key::Database(io.app.clone(), name.clone());
        let fence = Fence { name: Key::App(io.app.clone()).text().into(), token: set.token };
        let ticket = io.port.change(put(&key, set, revision, Some(fence)));
        SetWrite::Writing { ticket, members: set.members.len() }
    }
}

/// Makes this node the only in-sync replica if the set is left over from a removed application, all
/// of its members have lost the database, and this node has a new one.
#[derive(Clone, Copy, Debug)]
enum StartOver {
    NotBefore(Time),
    ReadingApp(Get),
    ReadingSet { get: Get, app_created: u64 },
    Writing(u64),
}

impl Default for StartOver {
    fn default() -> StartOver {
        StartOver::NotBefore(Time::ZERO)
    }
}

impl Databases {
    pub(crate) fn open(io: &mut Io<'_>, definition: &Definition) -> Databases {
        let definition = Arc::new(definition.clone());
        io.events.push(Event::Open(Arc::clone(&definition)));
        let replicas = definition.database.keys().map(|it| (it.clone(), Replica::default()));
        Databases {
            replicas: replicas.collect(),
            definition,
            has_run: false,
            head_start_ends: io.after_ms(HEAD_START_MS),
            view_version: None,
        }
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &Name> {
        self.replicas.keys()
    }

    pub(crate) fn on_status(&mut self, database: &Name, status: Option<Status>) {
        if let Some(replica) = self.replicas.get_mut(database) {
            replica.status = status;
        }
    }

    /// Records that a database's file has been attached to the program.
    pub(crate) fn on_attached(&mut self, database: &Name) {
        if let Some(replica) = self.replicas.get_mut(database) {
            replica.attached_in = replica.status.as_ref().map(|status| status.opening);
        }
    }

    pub(crate) fn is_promotable(&self) -> bool {
        self.replicas.values().all(|replica| replica.is_promotable)
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.replicas.values().any(|replica| replica.probe.is_stalled())
    }

    /// Records the host's report about a replica, and returns the one to publish.
    pub(crate) fn on_report(
        &mut self,
        database: &Name,
        report: Option<Vec<u8>>,
    ) -> Option<Vec<u8>> {
        let Some(replica) = self.replicas.get_mut(database) else { return report };
        replica.report = report;
        replica.published_report()
    }

    /// Returns whether commits have stopped because of this node's disk, or because of its links or a full or slow disk
    /// while enough other replicas are standing by.
    ///
    /// While the program `is_stopping`, its last data is only on this node, and saving that data is what
    /// keeps the disk busy. Only a disk that seems dead is then a reason to give the data up.
    pub(crate) fn must_yield(&self, io: &Io<'_>, view: &View, is_stopping: bool) -> bool {
        bug!(busy_disk_ends_a_stop => let is_stopping = false);
        if is_stopping {
            return self.replicas.values().any(|replica| replica.probe.is_dead());
        }

        self.replicas.iter().any(|(name, replica)| {
            let is_queued = |node: &NodeId| {
                *node != io.me()
                    && view.report(io.app, *node).is_some_and(|it| it.priority.is_some())
            };
            let standbys = || Replicas::of(view, io.app, name).in_sync().filter(is_queued).count();
            let max_copies = replica.limit.1.unwrap_or(u32::MAX);
            let copies = || self.definition.database[name].copies.min(max_copies) as usize;

            let probe = &replica.probe;
            let is_hindered = probe.is_isolated() || probe.is_full() || probe.is_too_slow();
            probe.is_stalled() || is_hindered && standbys() >= copies()
        })
    }

    /// Checks that a program's commits can still be acknowledged.
    pub(crate) fn check_attached(&self) -> Result<(), Detached> {
        self.replicas.values().try_for_each(|replica| match &replica.status {
            Some(status) if status.is_deposed && !status.is_trusted => Err(Detached::Damaged),
            Some(status) if status.is_deposed => Err(Detached::TakenOver),
            Some(status) if Some(status.opening) == replica.attached_in => Ok(()),
            _ => Err(Detached::Failed),
        })
    }

    /// `sets` are the application's in-sync sets in the mirror of the registry.
    pub(crate) fn poll(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        sets: Option<&SortedMap<Name, Registered>>,
    ) {
        let app = io.app;
        let me = io.me();
        let view = shared.view;

        let is_new = self.view_version.replace(shared.view_version) != Some(shared.view_version);
        self.has_run |= is_new && view.reports(app).any(|(_, report)| report.token.is_some());
        let lowest_token = self.lowest_token();
        let waits = !self.has_run
            && is_left_to_last_primary(view, &self.definition, me)
            && !io.reached(self.head_start_ends);

        for (name, replica) in &mut self.replicas {
            let others = Replicas::of(view, app, name);
            let set = sets.and_then(|sets| sets.get(name));
            let revision = set.map_or(0, |set| set.revision);
            if replica.revision.replace(revision) != Some(revision) {
                replica.register(io, name, set.cloned().unwrap_or_default());
            }

            if let Some(context) = is_new.then(|| context(view, app, &others, me))
                && replica.context.as_ref() != Some(&context)
            {
                io.events.push(Event::Context(app.clone(), name.clone(), context.clone()));
                replica.context = Some(context);
            }

            replica.poll_probe(io, shared, name);
            replica.is_promotable = (replica.status.as_ref())
                .filter(|_| !waits && !replica.probe.is_stalled())
                // Otherwise nodes whose disks are all full or slow would keep yielding to each other.
                .filter(|_| {
                    !(replica.probe.warning().is_some() && runs_elsewhere(view, app, name, me))
                })
                .is_some_and(|status| is_promotable(status, &others, me, self.has_run));

            let cluster = Cluster { view, size: shared.cluster_size };
            replica.poll_write(io, cluster, name, lowest_token);
            if let Some(set) = set.filter(|_| is_new) {
                replica.remove_surplus(io, cluster, name, set);
                replica.raise_limit(io, cluster, name, set);
            }
            replica.poll_start_over(io, name, &others);
        }

        // A write that waited for every database to be claimed may now be due.
        if self.lowest_token() != lowest_token {
            io.port.progress();
        }
    }

    /// Returns the lowest fencing token of the in-sync sets.
    fn lowest_token(&self) -> u64 {
        self.replicas.values().map(|replica| replica.token).min().unwrap_or(0)
    }
}

fn context(view: &View, app: &Name, replicas: &Replicas<'_>, me: NodeId) -> ReplicaContext {
    let peers = view.table(app).iter().map(|id| id.0).chain(replicas.in_sync());
    let primary = replicas.primary().filter(|primary| *primary != me);
    let report = primary.and_then(|primary| replicas.report(primary));
    ReplicaContext {
        peers: peers.filter(|peer| *peer != me).collect(),
        ownership: report.map_or_default(|report| report.ownership.clone()),
    }
}

fn is_promotable(status: &Status, replicas: &Replicas<'_>, me: NodeId, has_run: bool) -> bool {
    let Some(has_set) = status.has_in_sync_set else { return false };
    // Starting would discard a manual change, made on this node or another.
    let waits = !has_run && (replicas.must_wait(me) || status.edited && !status.is_trusted);
    // A lost replica with no source to copy from would only fail repeatedly.
    let can_start = status.is_trusted || !has_set || replicas.has_source(me);
    status.may_lead && can_start && !waits
}

/// Returns whether another node last ran the application, and is to run it again. Files that were changed
/// there by hand would be quarantined if `me` were quicker.
fn is_left_to_last_primary(view: &View, definition: &Definition, me: NodeId) -> bool {
    let app = &definition.name;
    let last = definition.archive().and_then(|it| Replicas::of(view, app, it).primary());
    last.is_some_and(|it| it != me && view.is_up(it) && view.table(app).first() == Some(&Id(it)))
}

fn runs_elsewhere(view: &View, app: &Name, database: &Name, me: NodeId) -> bool {
    let holds_lock = |node: NodeId| view.report(app, node).is_some_and(|it| it.token.is_some());
    Replicas::of(view, app, database).in_sync().any(|node| node != me && holds_lock(node))
}

fn put(key: &Key, synced: &Synced, previous: u64, fence: Option<Fence>) -> Command {
    let (key, value) = (key.text().into(), encode(synced).into());
    Command::Put { key, value, lease: None, previous: Some(previous), fence }
}

impl Replica {
    /// A host whose disk hangs may be unable to update its report, so this one overrides it.
    fn published_report(&self) -> Option<Vec<u8>> {
        let last: Option<CopyReport> = match (self.probe.is_stalled(), self.probe.warning()) {
            (false, None) => return self.report.clone(),
            _ => self.report.as_ref().and_then(|it| serde_json::from_slice(it).ok()),
        };
        if let Some(why) = self.probe.warning().filter(|_| !self.probe.is_stalled()) {
            return last.map(|last| encode(&CopyReport { why: why.into(), ..last }));
        }

        let edited = last.is_some_and(|it| it.edited);
        let why = STALLED.into();
        Some(encode(&CopyReport { why, failed: true, edited, ..CopyReport::default() }))
    }

    fn poll_probe(&mut self, io: &mut Io<'_>, shared: &mut Shared<'_>, name: &Name) {
        let was_stalled = self.probe.is_stalled();
        let warning = self.probe.warning();
        self.probe.poll(io, name);
        if self.probe.is_stalled() == was_stalled && self.probe.warning() == warning {
            return;
        }

        let key = Key::Copy(io.app.clone(), name.clone(), io.me());
        shared.presence.set(key.text(), self.published_report());
        if !was_stalled && self.probe.is_stalled() {
            io.notice(Notice::Failed(alloc::format!("database {name}: {STALLED}")));
        }
    }

    /// Passes an in-sync set from the registry to the replication machine.
    fn register(&mut self, io: &mut Io<'_>, name: &Name, set: Registered) {
        self.token = self.token.max(set.in_sync.as_ref().map_or(0, |set| set.token));
        self.limit = self.limit.max((set.revision, set.max_copies));
        io.events.push(Event::Register(io.app.clone(), name.clone(), set));
    }

    /// Writes each in-sync set that the replication machine requests.
    fn poll_write(
        &mut self,
        io: &mut Io<'_>,
        cluster: Cluster<'_>,
        name: &Name,
        lowest_token: u64,
    ) {
        let key = || Key::Database(io.app.clone(), name.clone());
        match self.write {
            None => {
                let Some(Status { opening, write: Some((serial, revision, set)), .. }) =
                    &self.status
                else {
                    return;
                };

                // Members change only once the takeover has claimed every database. If it fails,
                // the previous primary may be the only node that has all of them.
                if self.token == set.token && lowest_token < set.token {
                    return;
                }
                if self.last_write.replace((*opening, *serial)) == Some((*opening, *serial)) {
                    return;
                }

                let record = cluster.record(io.app, set, self.limit.1);
                self.write = Some(SetWrite::start(io, name, &record, *revision));
            }
            Some(SetWrite::Writing { ticket, members }) => {
                let Some(answer) = io.port.answer(ticket) else { return };
                self.write = Some(SetWrite::Reading(Get::start(io.port, &key())));
                io.notice(Notice::InSyncSet { members, is_written: answer.is_ok() });
            }
            Some(SetWrite::Reading(get)) => {
                let Some(answer) = get.poll(io.port) else { return };
                self.write = None;
                // If the read has failed, the replication machine repeats its request.
                if let Ok(item) = answer {
                    self.register(io, name, registered(item.as_ref()));
                }
            }
        }
    }

    /// On the primary, takes the nodes on which the application is no longer placed out of the in-sync set.
    fn remove_surplus(
        &mut self,
        io: &mut Io<'_>,
        cluster: Cluster<'_>,
        name: &Name,
        current: &Registered,
    ) {
        let view = cluster.view;
        let is_placed = |node: &NodeId| view.table(io.app).contains(&Id(*node));
        let own = view.report(io.app, io.me()).filter(|it| it.state == State::Ready);

        if let Some(set) = &current.in_sync
            && self.write.is_none()
            && own.is_some_and(|report| report.token == Some(set.token))
            && is_placed(&io.me())
            && !set.members.iter().all(is_placed)
            && view.table(io.app).iter().all(|node| set.members.contains(&node.0))
            && are_complete_where_placed(view, io.app)
        {
            let members = set.members.iter().copied().filter(is_placed).collect();
            let rest = cluster.record(io.app, &InSync { members, ..*set }, current.max_copies);
            self.write = Some(SetWrite::start(io, name, &rest, current.revision));
        }
    }

    /// On the primary, raises the limit of a set whose members have not changed, as when a drained node stays.
    fn raise_limit(
        &mut self,
        io: &mut Io<'_>,
        cluster: Cluster<'_>,
        name: &Name,
        current: &Registered,
    ) {
        let token = cluster.view.report(io.app, io.me()).and_then(|it| it.token);
        let is_own = |set: &&InSync| Some(set.token) == token && set.primary == io.me();
        let Some(set) = current.in_sync.as_ref().filter(is_own) else { return };
        let record = cluster.record(io.app, set, current.max_copies);
        if self.write.is_none() && record.max_copies != current.max_copies {
            self.write = Some(SetWrite::start(io, name, &record, current.revision));
        }
    }

    fn poll_start_over(&mut self, io: &mut Io<'_>, name: &Name, replicas: &Replicas<'_>) {
        let key = || Key::Database(io.app.clone(), name.clone());
        let next = match self.start_over {
            StartOver::NotBefore(at) => {
                let exists = self.status.as_ref().is_some_and(|status| status.exists);
                if !(exists && replicas.are_all_lost() && io.port.reached(at)) {
                    return;
                }
                Some(StartOver::ReadingApp(Get::app(io.port, io.app)))
            }
            StartOver::ReadingApp(get) => {
                let Some(app) = get.poll(io.port) else { return };
                app.ok().flatten().map(|app| StartOver::ReadingSet {
                    get: Get::start(io.port, &key()),
                    app_created: app.create_revision,
                })
            }
            StartOver::ReadingSet { get, app_created } => {
                let Some(set) = get.poll(io.port) else { return };
                let leftover = set.ok().flatten().filter(|set| is_left_over(set, app_created));
                let Registered { revision, in_sync, .. } = registered(leftover.as_ref());
                in_sync.map(|InSync { token, .. }| {
                    let me = Id(io.port.me());
                    let synced = Synced::new(token, me, [me].into());
                    StartOver::Writing(io.port.change(put(&key(), &synced, revision, None)))
                })
            }
            StartOver::Writing(ticket) => {
                let Some(answer) = io.port.answer(ticket) else { return };
                if answer.is_ok() {
                    io.notice(Notice::StartedOver);
                }
                None
            }
        };

        self.start_over = next.unwrap_or_else(|| StartOver::NotBefore(io.after_ms(START_OVER_MS)));
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::client::Port;

    use super::*;
    use crate::decoded::Decoded;

    #[test]
    fn only_the_claim_is_written_until_every_database_is_claimed() {
        let (me, name): (_, Name) = (NodeId([1; 32]), "shop".parse().unwrap());
        let writes = |token, lowest_token| {
            let set = InSync { token: 7, primary: me, members: [me].into() };
            let status = Some(Status { write: Some((1, 1, set)), ..Status::default() });
            let mut replica = Replica { status, token, ..Replica::default() };
            let (port, decoded) = (&mut Port::new(me, 0), &mut Decoded::default());
            let (finished, events) = (&mut None, &mut Vec::new());
            let io = &mut Io { port, app: &name, decoded, wall_ms: 0, finished, events };
            replica.poll_write(
                io,
                Cluster { view: &View::default(), size: None },
                &name,
                lowest_token,
            );
            !port.take_calls().is_empty()
        };
        assert_eq!([writes(6, 6), writes(7, 6), writes(7, 7)], [true, false, true]);
    }
}
