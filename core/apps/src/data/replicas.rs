//! Queries about one database's replicas in the registry: which are in sync, and what prevents the
//! program from starting.

use alloc::vec::Vec;

use quorate_machine::NodeId;

use crate::definition::STANDBYS;
use crate::placement::explain;
use crate::record::{CopyReport, State, Synced, View};
use crate::values::{Id, Name};

/// The problem that a replica reports while its disk completes no writes.
pub const STALLED: &str = "its disk has completed no write for ten seconds. Check the disk; the \
                           replica rejoins once that responds";

/// The replicas of one database, according to a node's view.
#[derive(Clone, Copy, Debug)]
pub struct Replicas<'a> {
    view: &'a View,
    app: &'a Name,
    database: &'a Name,
    synced: Option<&'a Synced>,
}

impl<'a> Replicas<'a> {
    /// Returns the replicas of `database` in application `app`.
    #[must_use]
    pub fn of(view: &'a View, app: &'a Name, database: &'a Name) -> Replicas<'a> {
        Replicas { view, app, database, synced: view.synced(app, database) }
    }

    /// The current or last primary; `None` before the first start.
    #[must_use]
    pub fn primary(&self) -> Option<NodeId> {
        self.synced.map(|synced| synced.primary.0)
    }

    /// The in-sync set: the nodes that have received every acknowledged commit.
    pub fn in_sync(&self) -> impl Iterator<Item = NodeId> + use<'a> {
        self.synced.into_iter().flat_map(|synced| &synced.members).map(|id| id.0)
    }

    /// Returns whether `node` is in the in-sync set.
    #[must_use]
    pub fn is_in_sync(&self, node: NodeId) -> bool {
        self.synced.is_some_and(|synced| synced.members.contains(&Id(node)))
    }

    /// Returns the status that `node` reports for its replica.
    #[must_use]
    pub fn report(&self, node: NodeId) -> Option<&'a CopyReport> {
        let mut reports = self.view.copies(self.app, self.database);
        reports.find(|(of, _)| *of == node).map(|(_, report)| report)
    }

    /// Returns whether `me` must not start a stopped application: another in-sync replica was
    /// changed by hand, or has not yet reported whether it was. Starting here would discard that
    /// change.
    #[must_use]
    pub fn must_wait(&self, me: NodeId) -> bool {
        self.in_sync().filter(|node| *node != me).any(|node| match self.report(node) {
            Some(report) => report.reading || report.edited,
            None => self.view.is_up(node) && self.view.table(self.app).contains(&Id(node)),
        })
    }

    /// Returns the node that has an offline migration, or would have it. The replicas of a stopped
    /// application report nothing, but the last primary is where the manual has it made.
    #[must_use]
    pub fn may_be_migrated_on(&self) -> Option<NodeId> {
        let is_edited = |node: &NodeId| self.report(*node).is_some_and(|it| it.edited && !it.lost);
        let is_stopped = self.view.app(self.app).is_some_and(|app| app.stopped);
        self.in_sync().find(is_edited).or(self.primary().filter(|_| is_stopped))
    }

    /// Returns the nodes from which a backup on `me` may read the database, the best one first. Before
    /// the first start, any node on which the application is placed may have it.
    #[must_use]
    pub fn backup_sources(&self, me: NodeId) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = match self.synced {
            Some(_) => self.in_sync().collect(),
            None => self.view.table(self.app).iter().map(|id| id.0).collect(),
        };
        let migrated = self.may_be_migrated_on().filter(|it| self.view.is_up(*it));
        // Only the primary of volumes can first sync what its program has written.
        let mounts = |node: &NodeId| {
            let volume = self.report(*node).and_then(|it| it.volume.as_ref());
            volume.is_some_and(|it| it.used_bytes.is_some())
        };
        let newest = nodes.iter().copied().find(mounts).or(migrated);
        nodes.sort_by_key(|node| (Some(*node) != newest, *node != me, !self.view.is_up(*node)));
        nodes
    }

    /// Returns whether an in-sync node other than `me` reports that it has the database, so that a
    /// lost replica could copy it from there.
    #[must_use]
    pub fn has_source(&self, me: NodeId) -> bool {
        self.in_sync().any(|node| node != me && self.is_complete_on(node))
    }

    /// Returns whether every in-sync node has reported that it lost the database. A node that is
    /// down may still have it.
    #[must_use]
    pub fn are_all_lost(&self) -> bool {
        let Some(set) = self.synced else { return false };
        // A node that is catching up with the registry judges by an earlier set, in which a file that
        // was restored since does not count.
        let is_current = |report: &CopyReport| report.lost_under.is_none_or(|it| it == set.token);
        self.in_sync().all(|node| self.report(node).is_some_and(|it| it.lost && is_current(it)))
    }

    /// Returns whether the file on `node` is known to have every acknowledged commit.
    fn is_complete_on(&self, node: NodeId) -> bool {
        let has_it = |report: &CopyReport| !(report.lost || report.failed || report.reading);
        self.is_in_sync(node) && self.report(node).is_some_and(has_it)
    }

    /// Returns whether `node` is up and could start the program with the current database: it is in
    /// sync, has the data or can copy it, and no other replica was changed by hand.
    fn is_current_on(&self, node: NodeId) -> bool {
        let is_edited = |other| other != node && self.report(other).is_some_and(|it| it.edited);
        let has_data = self.report(node).is_none_or(|it| !it.lost) || self.has_source(node);
        self.view.is_up(node) && self.is_in_sync(node) && has_data && !self.in_sync().any(is_edited)
    }
}

/// Iterates over the databases of `app` that have an in-sync set.
fn started<'a>(view: &'a View, app: &'a Name) -> impl Iterator<Item = Replicas<'a>> {
    let names = view.app(app).into_iter().flat_map(|it| it.definition.database.keys());
    names.map(move |name| Replicas::of(view, app, name)).filter(|it| it.synced.is_some())
}

/// Returns whether the standby `me` may update its directories from its replica of the file archive.
/// An outdated replica would delete newer files, which may be the last copies.
#[must_use]
pub fn may_extract(view: &View, app: &Name, me: NodeId) -> bool {
    let archive = view.app(app).and_then(|it| it.definition.archive());
    archive.is_some_and(|archive| Replicas::of(view, app, archive).is_complete_on(me))
}

/// Returns whether the nodes on which `app` is placed have all of its data, and are as many as it needs.
/// Replicas on other nodes, such as a drained one, then only delay its commits.
#[must_use]
pub fn are_complete_where_placed(view: &View, app: &Name) -> bool {
    let table = view.table(app);
    let mut databases = view.app(app).into_iter().flat_map(|it| it.definition.database.keys());
    let is_settled = |node: &Id| {
        let report = view.report(app, node.0);
        report.is_some_and(|it| it.state == State::Ready || it.priority.is_some())
    };
    table.len() > STANDBYS
        && table.iter().all(is_settled)
        && databases.all(|name| {
            let replicas = Replicas::of(view, app, name);
            table.len() > view.required_copies(app, name) as usize
                && table.iter().all(|node| replicas.is_complete_on(node.0))
        })
}

/// Returns whether the machines are being shut down in turn, and one that is leaving now has the last
/// replica that the files or volumes of `app` need. Without it and a quorum, the program would be killed in the
/// middle of its final save. So it stops now, for which that node waits. `most_up` is the highest
/// number of nodes that were up together.
pub(crate) fn are_last_leaving(view: &View, app: &Name, most_up: usize) -> bool {
    if 2 * view.up.len() >= most_up {
        return false;
    }
    let Some(definition) = view.app(app).map(|it| &it.definition) else { return false };
    definition.archive().into_iter().chain(definition.volume_image()).any(|name| {
        let replicas = Replicas::of(view, app, name);
        // A node that has failed takes its reports with it.
        let is_leaving = |node: NodeId| !view.is_up(node) && replicas.report(node).is_some();
        let staying = replicas.in_sync().filter(|node| view.is_up(*node)).count();
        replicas.in_sync().any(is_leaving) && staying < view.required_copies(app, name) as usize
    })
}

/// Returns a database of `app` that should have several replicas, but is in sync only on `node`.
#[must_use]
pub fn only_on<'a>(view: &'a View, app: &Name, node: NodeId) -> Option<&'a Name> {
    let mut wanted = view.app(app)?.definition.database.iter().filter(|(_, it)| it.copies > 1);
    let found = wanted.find(|(name, _)| Replicas::of(view, app, name).in_sync().eq([node]));
    found.map(|(name, _)| name)
}

/// Returns the eligible node that has the most of `databases`.
fn best_node(view: &View, app: &Name, databases: &[Replicas<'_>]) -> Option<NodeId> {
    let eligible = explain(view, app).into_iter().filter(|it| it.score.is_some());
    // Of several maxima the last is returned, and the preferred node is listed first.
    eligible.rev().map(|it| it.node).max_by_key(|node| count_current(databases, *node))
}

fn count_current(databases: &[Replicas<'_>], node: NodeId) -> usize {
    databases.iter().filter(|it| it.is_current_on(node)).count()
}

/// Decides whether `me` may restore `database` while the application is not running. It would be
/// the only node with that database, so no other node may have more of the remaining ones. If one
/// does, returns a database that `me` is missing, and the node on which to restore instead.
#[must_use]
pub fn better_node_for_restore<'a>(
    view: &'a View,
    app: &'a Name,
    database: &Name,
    me: NodeId,
) -> Option<(&'a Name, NodeId)> {
    if started(view, app).next().is_none() {
        // A full restore has written all files to one node, but no in-sync set records that yet.
        let record = view.app(app)?;
        let seeded = record.moved.map(|it| it.to.0).filter(|node| *node != me)?;
        let is_eligible =
            explain(view, app).iter().any(|it| it.node == seeded && it.score.is_some());
        let other = record.definition.database.keys().find(|it| *it != database)?;
        return is_eligible.then_some((other, seeded));
    }
    let others: Vec<_> = started(view, app).filter(|it| it.database != database).collect();
    let best = best_node(view, app, &others)?;
    // A node that has just started may not have announced itself yet.
    let is_here = |it: &Replicas<'_>| it.is_current_on(me) || !view.is_up(me) && it.is_in_sync(me);
    if others.iter().filter(|it| is_here(it)).count() >= count_current(&others, best) {
        return None;
    }
    others.iter().find(|it| it.is_current_on(best) && !is_here(it)).map(|it| (it.database, best))
}

/// An application that cannot start because each of its databases is on some node, but no node has
/// all of them. The remedy is to restore a copy of `database` from node `from` on node `to`, and to
/// repeat that for as long as the databases are split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Split<'a> {
    /// A database that `to` is missing.
    pub database: &'a Name,
    /// A node that has it.
    pub from: NodeId,
    /// The eligible node that has the most databases.
    pub to: NodeId,
}

impl<'a> Split<'a> {
    /// Returns the next step of the remedy, if the databases of `app` are split.
    #[must_use]
    pub fn of(view: &'a View, app: &'a Name) -> Option<Split<'a>> {
        let all: Vec<_> = started(view, app).collect();
        let holder = |it: &Replicas<'_>| {
            let has_file = |node| it.report(node).is_none_or(|it| !it.lost && !it.failed);
            it.in_sync().find(|node| it.is_current_on(*node) && has_file(*node))
        };
        let is_complete = |node| count_current(&all, node) == all.len();
        let complete: Vec<_> = all.first()?.in_sync().filter(|node| is_complete(*node)).collect();
        if !complete.is_empty() {
            return Split::of_unused(view, app, &complete);
        }
        if all.iter().any(|it| holder(it).is_none()) {
            return None;
        }
        let to = best_node(view, app, &all)?;
        let missing = all.iter().find(|it| !it.is_current_on(to))?;
        Some(Split { database: missing.database, from: holder(missing)?, to })
    }

    /// Looks for a database that the program has never used, and that is on none of the nodes that
    /// have all of its `others`.
    fn of_unused(view: &'a View, app: &'a Name, others: &[NodeId]) -> Option<Split<'a>> {
        let names = view.app(app)?.definition.database.keys();
        names.filter(|name| view.synced(app, name).is_none()).find_map(|database| {
            let replicas = Replicas::of(view, app, database);
            let is_absent = |node: &NodeId| replicas.report(*node).is_some_and(|it| it.absent);
            let is_usable = |it: &CopyReport| !it.absent && !it.reading && it.why.is_empty();
            let (from, _) = view.copies(app, database).find(|(_, report)| is_usable(report))?;
            others.iter().all(is_absent).then_some(Split { database, from, to: others[0] })
        })
    }
}

/// Where the databases of an application can be migrated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MigrationSite {
    /// On the node that has asked.
    Here,
    /// On another node.
    On(NodeId),
    /// Nowhere, until the application is stopped.
    Running,
    /// No node that is up has all of its databases in sync, or it has none.
    Nowhere,
}

/// Chooses the last primary if it is up. It may have a commit that was never replicated, which would win over
/// a migration on another node.
#[must_use]
pub fn migration_site(view: &View, app: &crate::record::App, me: NodeId) -> MigrationSite {
    if !app.stopped {
        return MigrationSite::Running;
    }
    let name = &app.definition.name;
    let all = || app.definition.database.keys().map(|it| Replicas::of(view, name, it));
    let first = app.definition.own_databases().next().map(|(it, _)| Replicas::of(view, name, it));
    let is_owned = app.zone.as_ref().is_none_or(crate::zone::Zone::runs);
    let Some(first) = first.filter(|_| is_owned) else { return MigrationSite::Nowhere };
    let mut candidates = first.primary().into_iter().chain([me]).chain(first.in_sync());
    match candidates.find(|node| view.is_up(*node) && all().all(|it| it.is_in_sync(*node))) {
        Some(node) if node == me => MigrationSite::Here,
        Some(node) => MigrationSite::On(node),
        None => MigrationSite::Nowhere,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::{Database, Definition};
    use crate::record::{App, Key, Moved, Table, encode};
    use crate::values::Span;

    const NODES: [NodeId; 3] = [NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32])];

    fn names() -> (Name, [Name; 3]) {
        ("shop".parse().unwrap(), ["a", "b", "c"].map(|it| it.parse().unwrap()))
    }

    /// Returns a view in which each database is in sync on the nodes whose bits are set.
    fn view_of(sets: [usize; 3]) -> View {
        let ((app, databases), mut view) = (names(), View::default());
        let mut put = |key: Key, value: &[u8]| view.take(key.text().as_bytes(), Some(value));
        let mut definition = Definition::new(app.clone(), ["/opt/shop".into()].into());
        for (name, set) in databases.into_iter().zip(sets) {
            let members = (0..3).filter(|it| set >> it & 1 == 1).map(|it| Id(NODES[it])).collect();
            let synced = Synced::new(1, Id(NODES[0]), members);
            put(Key::Database(app.clone(), name.clone()), &encode(&synced));
            let path = alloc::format!("{name}.db");
            definition.database.insert(name, Database { path, copies: 2, keep: Span(0) });
        }
        let record = App { definition, build: 1, stopped: false, moved: None, zone: None };
        put(Key::App(app), &encode(&record));
        NODES.into_iter().for_each(|node| put(Key::Up(node), b"{}"));
        view
    }

    fn all_sets() -> impl Iterator<Item = [usize; 3]> {
        (0..7 * 7 * 7).map(|it| [1 + it % 7, 1 + it / 7 % 7, 1 + it / 49])
    }

    fn bit(node: NodeId) -> usize {
        1 << (node.0[0] - 1)
    }

    #[test]
    fn a_loss_under_an_earlier_in_sync_set_does_not_count() {
        let (app, [a, ..]) = names();
        for (lost_under, is_lost) in [(Some(0), false), (Some(1), true), (None, true)] {
            let mut view = view_of([1; 3]);
            let report = CopyReport { lost: true, lost_under, ..CopyReport::default() };
            view.take(
                Key::Copy(app.clone(), a.clone(), NODES[0]).text().as_bytes(),
                Some(&encode(&report)),
            );
            assert_eq!(Replicas::of(&view, &app, &a).are_all_lost(), is_lost);
        }
    }

    #[test]
    fn a_restore_never_splits_the_databases_and_names_a_node_that_accepts_it() {
        let (app, [a, ..]) = names();
        for (sets, me) in all_sets().flat_map(|sets| NODES.map(|me| (sets, me))) {
            let (view, shared) = (view_of(sets), sets[1] & sets[2]);
            let node = better_node_for_restore(&view, &app, &a, me).map_or(me, |(_, node)| node);
            assert_eq!(better_node_for_restore(&view, &app, &a, node), None, "{sets:?}");
            assert!(shared == 0 || shared & bit(node) != 0, "{sets:?}");
            assert!(shared & bit(me) == 0 || node == me, "{sets:?}");
        }
    }

    #[test]
    fn databases_from_a_full_restore_stay_together_before_their_first_use() {
        let (app, databases) = names();
        let [first, second, _] = NODES;
        let mut view = view_of([1; 3]);
        let put = |view: &mut View, key: Key, value: &[u8]| {
            view.take(key.text().as_bytes(), Some(value));
        };
        let set_key = |database: &Name| Key::Database(app.clone(), database.clone());
        for database in &databases {
            view.take(set_key(database).text().as_bytes(), None);
        }
        let moved = Some(Moved { to: Id(first), at: 1 });
        let record = App { moved, ..view.app(&app).unwrap().clone() };
        put(&mut view, Key::App(app.clone()), &encode(&record));
        let [a, b, _] = &databases;
        assert_eq!(better_node_for_restore(&view, &app, a, second), Some((b, first)));
        assert_eq!(better_node_for_restore(&view, &app, a, first), None);

        // While that node is down, the restore is accepted, and the status then names the remedy.
        view.take(Key::Up(first).text().as_bytes(), None);
        assert_eq!(better_node_for_restore(&view, &app, a, second), None);
        let synced = Synced::new(1, Id(second), [Id(second)].into());
        put(&mut view, set_key(a), &encode(&synced));
        put(&mut view, Key::Up(first), b"{}");
        put(&mut view, Key::Copy(app.clone(), b.clone(), first), b"{}");
        put(&mut view, Key::Copy(app.clone(), b.clone(), second), br#"{"absent":true}"#);
        assert_eq!(Split::of(&view, &app), Some(Split { database: b, from: first, to: second }));
    }

    #[test]
    fn following_the_remedy_brings_split_databases_together() {
        let (app, databases) = names();
        for mut sets in all_sets() {
            for _ in 0..2 {
                let view = view_of(sets);
                let Some(Split { database, from, to }) = Split::of(&view, &app) else { break };
                assert_eq!(sets[0] & sets[1] & sets[2], 0, "{sets:?} is not split");
                assert_eq!(better_node_for_restore(&view, &app, database, to), None, "{sets:?}");
                let set = &mut sets[databases.iter().position(|it| it == database).unwrap()];
                assert_ne!(*set & bit(from), 0, "the copy must have every commit");
                *set = bit(to);
            }
            assert_ne!(sets[0] & sets[1] & sets[2], 0, "{sets:?}");
        }
    }

    #[test]
    fn a_manual_change_counts_only_on_its_node() {
        let ((app, [a, b, _]), mut view) = (names(), view_of([7; 3]));
        let edit = |view: &mut View, database: &Name, node| {
            let key = Key::Copy(app.clone(), database.clone(), node).text();
            view.take(key.as_bytes(), Some(br#"{"edited":true}"#));
        };
        edit(&mut view, &b, NODES[1]);
        assert_eq!(better_node_for_restore(&view, &app, &a, NODES[0]), Some((&b, NODES[1])));
        assert_eq!(Split::of(&view, &app), None);
        edit(&mut view, &a, NODES[0]);
        let Split { database, from, to } = Split::of(&view, &app).unwrap();
        assert!(
            [(&a, NODES[0], NODES[1]), (&b, NODES[1], NODES[0])].contains(&(database, from, to))
        );
    }

    #[test]
    fn a_standby_extracts_only_an_archive_that_has_every_commit() {
        let app: Name = "shop".parse().unwrap();
        let mut definition = Definition::new(app.clone(), ["/opt/shop".into()].into());
        definition.files.push("uploads".into());
        definition.add_archive();
        let archive = definition.archive().unwrap().clone();
        let record = App { definition, build: 1, stopped: false, moved: None, zone: None };
        let mut view = View::default();
        let mut put = |key: Key, value: &[u8]| {
            view.take(key.text().as_bytes(), Some(value));
            may_extract(&view, &app, NODES[1])
        };
        let set = || Key::Database(app.clone(), archive.clone());
        let report = || Key::Copy(app.clone(), archive.clone(), NODES[1]);
        let of = |nodes: &[NodeId]| {
            let members = nodes.iter().copied().map(Id).collect();
            encode(&Synced::new(1, Id(NODES[0]), members))
        };
        assert!(!put(Key::App(app.clone()), &encode(&record)));
        assert!(!put(set(), &of(&NODES)), "it has not reported yet");
        assert!(!put(report(), br#"{"reading":true}"#));
        assert!(!put(report(), br#"{"lost":true}"#));
        assert!(!put(report(), br#"{"failed":true}"#));
        assert!(put(report(), b"{}"));
        assert!(!put(set(), &of(&NODES[..1])), "it has left the in-sync set");
    }

    #[test]
    fn a_start_waits_for_the_replicas_that_are_up() {
        let (app, main): (Name, Name) = ("shop".parse().unwrap(), "main".parse().unwrap());
        let (me, other) = (NodeId([1; 32]), NodeId([2; 32]));
        let mut view = View::default();
        let mut put = |key: Key, value: &[u8]| {
            view.take(key.text().as_bytes(), Some(value));
            let replicas = Replicas::of(&view, &app, &main);
            (replicas.must_wait(me), replicas.are_all_lost())
        };
        let table = Table { nodes: [Id(me), Id(other)].into(), ..Table::default() };
        assert_eq!(put(Key::Table(app.clone()), &encode(&table)), (false, false));
        let synced = Synced::new(1, Id(me), [Id(me), Id(other)].into());
        assert_eq!(put(Key::Database(app.clone(), main.clone()), &encode(&synced)), (false, false));
        let report = |node| Key::Copy(app.clone(), main.clone(), node);
        assert_eq!(put(report(me), br#"{"lost":true,"edited":true}"#), (false, false));
        assert_eq!(put(Key::Up(other), b"{}"), (true, false));
        assert_eq!(put(report(other), br#"{"reading":true}"#), (true, false));
        assert_eq!(put(report(other), br#"{"edited":true}"#), (true, false));
        assert_eq!(put(report(other), br#"{"failed":true}"#), (false, false));
        assert_eq!(put(report(other), br#"{"lost":true}"#), (false, true));
        assert!(!Replicas::of(&view, &app, &main).has_source(me));
        view.take(report(other).text().as_bytes(), Some(b"{}"));
        assert!(Replicas::of(&view, &app, &main).has_source(me));
    }
}
