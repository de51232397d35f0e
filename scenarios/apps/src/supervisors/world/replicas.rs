//! The replicas of the singleton's databases. A primary sees the other replicas of its zone directly,
//! but learns and changes the in-sync set only through its supervisor.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::{CopyReport, FileOwner, Key, Synced, encode};
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::Followed;
use quorate_core::machine::{NodeId, Time};
use quorate_core::registry;
use quorate_core::replication::local::{Operation, Status};
use quorate_core::replication::{InSync, Registered};
use quorate_core::supervisor::protocol::Ownership;
use quorate_core::supervisor::{Command, ReplicaContext};

use super::ledger::Commit;
use super::{Action, Cost, World, id, index};

/// Time after which a primary repeats its request to write the in-sync set, in milliseconds.
const REWRITE_MS: u64 = 700;

/// Returns the owner that a primary reports for its file.
pub(in crate::supervisors) fn ownership() -> Vec<FileOwner> {
    vec![FileOwner { user: Some("shop".into()), group: None, mode: 0o600 }]
}

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::supervisors) struct File {
    pub(in crate::supervisors) head: Option<Commit>,
    /// Whether it was last written as another zone's standby replica.
    pub(super) is_copy: bool,
    pub(in crate::supervisors) is_edited: bool,
    /// Whether its last commit waits for a flush.
    is_ahead: bool,
}

#[derive(Debug, Default)]
pub(in crate::supervisors) struct Disk {
    pub(in crate::supervisors) files: BTreeMap<Name, File>,
    pub(in crate::supervisors) is_hung: bool,
    /// Until when the files are being read, so that a replica has no status.
    pub(in crate::supervisors) reads_until: Time,
    /// Whether a standby replica has damage that only a comparison of its pages finds.
    pub(in crate::supervisors) is_corrupt: bool,
    /// Whether the files are marked as standby replicas.
    pub(in crate::supervisors) is_marked: bool,
    /// The databases whose standby replicas are open.
    pub(in crate::supervisors) standby: Option<Vec<Name>>,
    pub(in crate::supervisors) saved: Option<Followed>,
    pub(in crate::supervisors) owners: Ownership,
    pub(in crate::supervisors) quarantined: u64,
    /// Whether the replicas were last closed because the application was stopped or removed.
    pub(in crate::supervisors) was_stopped: Option<bool>,
    pub(in crate::supervisors) openings: u64,
    pub(super) has_volumes: bool,
}

impl Disk {
    pub(in crate::supervisors) fn head(&self, database: &Name) -> Option<Commit> {
        self.files.get(database)?.head
    }

    pub(in crate::supervisors) fn file(&mut self, database: &Name) -> &mut File {
        self.files.entry(database.clone()).or_default()
    }
}

#[derive(Debug, Default)]
pub(in crate::supervisors) struct Replica {
    opening: u64,
    copies: usize,
    pub(in crate::supervisors) registered: Option<Registered>,
    pub(in crate::supervisors) context: Option<ReplicaContext>,
    /// The fencing token under which it is, or is becoming, the primary.
    token: Option<u64>,
    pub(in crate::supervisors) is_attached: bool,
    /// Whether a flush has been requested since the file was attached.
    pub(super) is_flushed: bool,
    pub(in crate::supervisors) is_deposed: bool,
    pub(in crate::supervisors) is_damaged: bool,
    /// The pending request to write the in-sync set, and when it was made.
    write: Option<((u64, u64, InSync), Time)>,
    writes: u64,
    /// What the supervisor was last told.
    status: Option<Status>,
    report: Option<CopyReport>,
}

impl Replica {
    fn set(&self) -> Option<&InSync> {
        self.registered.as_ref()?.in_sync.as_ref()
    }

    fn required_copies(&self) -> usize {
        let limit = self.registered.as_ref().and_then(|it| it.max_copies);
        limit.map_or(self.copies, |it| self.copies.min(it as usize))
    }

    fn is_primary(&self) -> bool {
        self.token.is_some() && self.set().map(|it| it.token) == self.token
    }
}

impl World {
    /// Fails a replica and opens it again, as after an I/O error.
    pub(in crate::supervisors) fn reopen(&mut self, node: usize, database: &Name) {
        let host = &mut self.nodes[node];
        host.disk.openings += 1;
        let Some(old) = host.replicas.remove(database) else { return };
        let Replica { copies, registered, context, status, report, .. } = old;
        let opening = host.disk.openings;
        let new =
            Replica { opening, copies, registered, context, status, report, ..<_>::default() };
        host.replicas.insert(database.clone(), new);
        self.maintain(node);
    }

    pub(super) fn open(&mut self, node: usize, definition: &Definition) {
        self.note(node, "replicas opened");
        let host = &self.nodes[node];
        let promise = "replicas are opened once, on a platform that has them, and not as standbys";
        let is_allowed = host.replicas.is_empty() && !host.disk.is_marked && !host.cannot_replicate;
        self.demand(node, is_allowed && !definition.database.is_empty(), promise);
        let host = &mut self.nodes[node];
        host.disk.openings += 1;
        for (name, database) in &definition.database {
            let copies = database.copies as usize;
            let replica = Replica { opening: host.disk.openings, copies, ..Replica::default() };
            host.replicas.insert(name.clone(), replica);
        }
        self.maintain(node);
    }

    pub(super) fn close(&mut self, node: usize, stopped: bool) {
        self.note(node, "replicas closed");
        let is_used = self.nodes[node].programs.running.get(&self.app);
        let is_used = is_used.is_some_and(|it| !it.definition.database.is_empty());
        self.demand(node, !is_used, "replicas stay open until their program has exited");
        self.nodes[node].replicas.clear();
        self.nodes[node].disk.was_stopped = Some(stopped);
    }

    pub(super) fn set_context(&mut self, node: usize, database: &Name, context: ReplicaContext) {
        let replica = self.nodes[node].replicas.get_mut(database);
        let is_new = replica.is_some_and(|it| it.context.replace(context.clone()) != Some(context));
        self.demand(node, is_new, "only an open replica gets a context, and only a new one");
    }

    pub(super) fn register(&mut self, node: usize, database: &Name, set: Registered) {
        self.nodes[node].charge(Cost::Other);
        let Some(replica) = self.nodes[node].replicas.get_mut(database) else { return };
        if replica.registered.as_ref().is_none_or(|it| it.revision < set.revision) {
            replica.registered = Some(set);
            replica.write = None;
        }
        self.schedule(0, node, Action::Maintain);
    }

    /// Checks a write of an in-sync set, before it is applied.
    pub(super) fn check_write(&mut self, node: usize, command: &registry::Command) {
        let registry::Command::Put { key, value, fence: Some(_), .. } = command else { return };
        let Some(Key::Database(app, database)) = Key::read(key) else { return };
        let new: Synced = serde_json::from_slice(value).expect("an in-sync set can be read");
        let view = &self.sites[self.nodes[node].zone].view;
        let is_claim = view.synced(&app, &database).is_none_or(|it| it.token != new.token);
        let mut sets = self.nodes[node].replicas.keys().map(|it| view.synced(&app, it));
        let is_allowed = is_claim || sets.all(|set| set.is_some_and(|it| it.token >= new.token));
        self.demand(node, is_allowed, "members change only once every database is claimed");
        self.demand(node, new.primary.0 == id(node), "only the primary writes an in-sync set");
    }

    /// Returns whether the primary `node` has lost contact with `peer`.
    fn is_gone(&self, node: usize, peer: usize) -> bool {
        let [host, other] = [node, peer].map(|it| &self.nodes[it]);
        let is_cut = host.membership.is_cut || other.membership.is_cut;
        let is_stuck = other.disk.is_hung || self.now < other.paused_until;
        node != peer && (!other.is_up() || is_cut || is_stuck)
    }

    /// Returns whether `peer` stores the commits of the primary `node`.
    fn follows(&self, node: usize, peer: usize, database: &Name) -> bool {
        let admits = |at: usize, other: usize| {
            let context = self.nodes[at].replicas.get(database).and_then(|it| it.context.as_ref());
            context.is_some_and(|it| it.peers.contains(&id(other)))
        };
        let token = |at: usize| Some(self.nodes[at].replicas.get(database)?.set()?.token);
        node == peer
            || !self.is_gone(node, peer)
                && self.nodes[peer].disk.reads_until <= self.now
                && admits(node, peer)
                && admits(peer, node)
                && token(peer) <= token(node)
    }

    /// Returns the nodes that must store a commit of the primary `node`, if all of them can.
    fn ready_members(&self, node: usize, database: &Name) -> Option<Vec<usize>> {
        let replica = self.nodes[node].replicas.get(database).filter(|it| it.is_primary())?;
        let members = &replica.set()?.members;
        let joining = replica.write.iter().flat_map(|((_, _, set), _)| &set.members);
        let all: Vec<usize> = members.iter().chain(joining).copied().map(index).collect();
        let is_ready = all.iter().all(|peer| self.follows(node, *peer, database));
        (is_ready && members.len() >= replica.required_copies()).then_some(all)
    }

    fn copy(&mut self, node: usize, database: &Name, peers: &[usize]) {
        let file = File { head: self.nodes[node].disk.head(database), ..File::default() };
        peers.iter().for_each(|peer| *self.nodes[*peer].disk.file(database) = file);
    }

    pub(super) fn commit(&mut self, node: usize) {
        let host = &self.nodes[node];
        let attached = host.replicas.iter().filter(|(_, it)| it.is_attached && !host.disk.is_hung);
        for database in attached.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            let Some(members) = self.ready_members(node, &database) else { continue };
            self.append(node, &database);
            self.copy(node, &database, &members);
        }
    }

    /// Acknowledges a commit that only a flush replicates, as with `max_lag`.
    pub(super) fn commit_locally(&mut self, node: usize) {
        for database in self.nodes[node].replicas.keys().cloned().collect::<Vec<_>>() {
            self.append(node, &database);
            self.nodes[node].disk.file(&database).is_ahead = true;
        }
    }

    pub(in crate::supervisors) fn append(&mut self, node: usize, database: &Name) {
        let commit = self.ledger.append(self.nodes[node].disk.head(database));
        self.nodes[node].disk.file(database).head = Some(commit);
        self.ledger.acknowledge(database, commit, self.wall_ms());
    }

    /// Returns the result of an operation, or `None` if it must wait.
    pub(super) fn operate(
        &mut self,
        node: usize,
        database: &Name,
        operation: Operation,
    ) -> Option<Result<(), &'static str>> {
        let members = self.ready_members(node, database);
        let Some(replica) = self.nodes[node].replicas.get_mut(database) else {
            return Some(Err("the replica is closed"));
        };
        let is_primary = replica.is_primary();
        match operation {
            Operation::Lead(token) => return self.lead(node, database, token),
            Operation::Attach(_) if !is_primary => return Some(Err("it is not the primary")),
            Operation::AwaitCopies(_) | Operation::Flush if is_primary => {
                self.copy(node, database, &members?);
            }
            Operation::Attach(_) => {
                replica.is_attached = true;
                replica.is_flushed = false;
            }
            Operation::Detach => {
                let is_flushed = replica.is_flushed || !replica.is_attached;
                replica.is_attached = false;
                replica.token = None;
                replica.write = None;
                self.demand(node, is_flushed, "a file is flushed before it is detached");
            }
            _ => {}
        }
        self.maintain(node);
        Some(Ok(()))
    }

    fn lead(
        &mut self,
        node: usize,
        database: &Name,
        token: u64,
    ) -> Option<Result<(), &'static str>> {
        let replica = &self.nodes[node].replicas[database];
        let is_open = self.nodes[node].disk.reads_until <= self.now;
        let set = replica.registered.as_ref().filter(|_| is_open)?.in_sync.clone();
        if set.as_ref().is_some_and(|it| it.token > token || !it.members.contains(&id(node))) {
            return Some(Err("the replica may be missing commits"));
        }
        if self.nodes[node].disk.head(database).is_none() {
            let mut members = set.iter().flat_map(|it| &it.members).copied().map(index);
            let has_file = |peer: &usize| self.nodes[*peer].disk.head(database).is_some();
            let source = members.find(|peer| has_file(peer) && !self.is_gone(node, *peer));
            self.demand(node, source.is_some(), "a replica without a source does not take over");
            self.copy(source?, database, &[node]);
        }
        let replica = self.nodes[node].replicas.get_mut(database)?;
        replica.token = Some(token);
        replica.is_deposed = false;
        self.maintain(node);
        self.nodes[node].replicas[database].is_primary().then_some(Ok(()))
    }

    /// Lets each replica of the node act on what it knows, and report what has changed.
    pub(super) fn maintain(&mut self, node: usize) {
        if self.nodes[node].disk.is_hung {
            return;
        }
        for database in self.nodes[node].replicas.keys().cloned().collect::<Vec<_>>() {
            let wanted = self.wanted_set(node, &database);
            let replica = self.nodes[node].replicas.get_mut(&database).expect("it is open");
            if replica.token.is_some() && replica.set().map(|it| it.token) > replica.token {
                replica.token = None;
                replica.is_deposed = true;
            }
            let is_due =
                replica.write.as_ref().is_none_or(|(_, at)| at.after_ms(REWRITE_MS) <= self.now);
            if let Some(set) = wanted.filter(|it| is_due && Some(it) != replica.set()) {
                replica.writes += 1;
                let revision = replica.registered.as_ref().map_or(0, |it| it.revision);
                replica.write = Some(((replica.writes, revision, set), self.now));
            }
            self.report(node, &database);
        }
    }

    /// Returns the in-sync set that a primary wants, after it has brought that set's members up to date.
    fn wanted_set(&mut self, node: usize, database: &Name) -> Option<InSync> {
        let replica = &self.nodes[node].replicas[database];
        let token = replica.token.filter(|it| replica.set().is_none_or(|set| set.token <= *it))?;
        let mut members = replica.set().map_or([id(node)].into(), |it| it.members.clone());
        if replica.is_primary() && !self.nodes[node].disk.files.get(database)?.is_ahead {
            let peers = replica.context.iter().flat_map(|it| &it.peers).copied().map(index);
            let peers: Vec<usize> = peers.filter(|it| self.follows(node, *it, database)).collect();
            members.extend(peers.iter().copied().map(id));
            let is_present = |member: &NodeId| !self.is_gone(node, index(*member));
            let present: BTreeSet<NodeId> = members.iter().copied().filter(is_present).collect();
            if present.len() >= replica.required_copies() {
                members = present;
            }
            self.nodes[node].disk.file(database).is_edited = false;
            self.copy(node, database, &peers);
        }
        Some(InSync { token, primary: id(node), members })
    }

    fn report(&mut self, node: usize, database: &Name) {
        let host = &mut self.nodes[node];
        let reading = self.now < host.disk.reads_until;
        let File { head, is_edited: edited, .. } = *host.disk.file(database);
        let replica = host.replicas.get_mut(database).expect("it is open");
        let is_member = replica.set().is_some_and(|it| it.members.contains(&id(node)));
        let lost = is_member && (head.is_none() || replica.is_damaged);
        let status = (!reading).then(|| Status {
            opening: replica.opening,
            exists: head.is_some(),
            edited,
            may_lead: if replica.set().is_some() { is_member } else { head.is_some() },
            is_trusted: !lost,
            has_in_sync_set: replica.registered.as_ref().map(|it| it.in_sync.is_some()),
            is_deposed: replica.is_deposed,
            write: replica.write.clone().map(|(write, _)| write),
        });
        let report = CopyReport {
            reading,
            edited: edited && !reading,
            lost: lost && !reading,
            ownership: if replica.is_attached { ownership() } else { Vec::new() },
            ..CopyReport::default()
        };
        let is_new_status = std::mem::replace(&mut replica.status, status.clone()) != status;
        let is_new_report = replica.report.replace(report.clone()).as_ref() != Some(&report);
        if is_new_status {
            let app = self.app.clone();
            self.tell(node, Command::Replica { app, database: database.clone(), status });
        }
        if is_new_report {
            let key = Key::Copy(self.app.clone(), database.clone(), id(node)).text();
            self.schedule(0, node, Action::Report(database.clone(), key, encode(&report)));
        }
    }
}
