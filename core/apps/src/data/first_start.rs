//! Decides whether a node creates an empty database for a program that has none.
//!
//! A program that starts with an empty database by mistake serves wrong data, and the real file is
//! quarantined. So a database is created only if it never existed in this cluster, and no node can
//! be expected to have it.

use quorate_machine::NodeId;

use crate::data::replicas::Replicas;
use crate::placement::explain;
use crate::record::View;
use crate::values::{Id, Name};

/// How long the decision must stay the same before the database is created, in milliseconds. It
/// leaves time for nodes that are starting, and for a script that loads a database.
pub const SETTLE_MS: u64 = 3_000;

/// What a node without the database does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Creation {
    /// It creates the database.
    Create,
    /// Nothing: the database exists, is not needed, or is another node's to create.
    Leave,
    /// It leaves the decision to an operator, because this node may have the database.
    MayBeOn(NodeId),
}

/// Decides for node `me`. `unreachable` is a member of the cluster that it cannot reach, if any.
#[must_use]
pub fn decide(
    view: &View,
    (app, database): (&Name, &Name),
    me: NodeId,
    unreachable: Option<NodeId>,
) -> Creation {
    let Some(record) = view.app(app).filter(|it| !it.stopped && it.zone.is_none()) else {
        return Creation::Leave;
    };
    let (table, all) = (view.table(app), &record.definition.database);
    let is_absent = |database, node| {
        Replicas::of(view, app, database).report(node).is_some_and(|report| report.absent)
    };
    let is_new = |database| {
        view.synced(app, database).is_none()
            && view.copies(app, database).all(|(_, report)| report.absent)
            && table.iter().all(|node| is_absent(database, node.0))
    };
    // The program starts only on a node that has all of its databases.
    let has = |other, node| match view.synced(app, other) {
        Some(synced) => synced.members.contains(&Id(node)),
        None => is_new(other) || !is_absent(other, node),
    };
    // A new file archive starts with the files of the node that creates it.
    let archive = record.definition.archive();
    let has_files = |node| {
        archive
            .and_then(|it| Replicas::of(view, app, it).report(node))
            .is_some_and(|it| it.has_files)
    };
    let ran_last = |node| all.keys().any(|it| Replicas::of(view, app, it).primary() == Some(node));
    let candidates = table.iter().filter(|node| all.keys().all(|other| has(other, node.0)));
    let creator =
        candidates.min_by_key(|it| (!has_files(it.0), archive.is_some() && !ran_last(it.0)));
    let is_elsewhere = |node: &NodeId| !table.contains(&Id(*node));
    let mut reporters = view.copies(app, database).map(|(node, _)| node).filter(is_elsewhere);
    if let Some(holder) = reporters.find(|node| !is_absent(database, *node))
        && view.synced(app, database).is_none()
        && table.iter().all(|node| is_absent(database, node.0))
    {
        return Creation::MayBeOn(holder);
    }
    if !(all.contains_key(database) && is_new(database) && creator == Some(&Id(me))) {
        return Creation::Leave;
    }
    let unasked = || eligible(view, app).find(|node| !is_absent(database, *node));
    let lacks_files = archive == Some(database) && !has_files(me);
    let mut reporters = view.copies(app, database).map(|(node, _)| node);
    let with_files = reporters.find(|node| lacks_files && has_files(*node));
    // A restore has put the files on that node, which may since have become ineligible.
    let requested = record.moved.map(|it| it.to.0).filter(|node| !is_absent(database, *node));
    let restored = requested.filter(|_| all.keys().all(|it| view.synced(app, it).is_none()));
    let unknown = unreachable.or(restored).or(with_files).or_else(unasked);
    unknown.map_or(Creation::Create, Creation::MayBeOn)
}

/// Returns whether node `me` must report what it has of `app`, even if that is placed elsewhere: a database
/// has never been used, and could be on any node that may run the application.
#[must_use]
pub fn is_asked(view: &View, app: &Name, me: NodeId) -> bool {
    let mut databases = view.app(app).into_iter().flat_map(|it| it.definition.database.keys());
    databases.any(|it| view.synced(app, it).is_none())
        && !view.table(app).is_empty()
        && eligible(view, app).any(|node| node == me)
}

fn eligible(view: &View, app: &Name) -> impl Iterator<Item = NodeId> {
    explain(view, app).into_iter().filter(|it| it.score.is_some()).map(|it| it.node)
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::vec::Vec;

    use super::*;
    use crate::record::{Key, Moved, Synced, Table, encode};

    const ABSENT: &[u8] = br#"{"absent":true}"#;

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    fn node(n: u8) -> NodeId {
        NodeId([n; 32])
    }

    fn put(view: &mut View, key: &Key, value: &[u8]) {
        view.take(key.text().as_bytes(), Some(value));
    }

    /// Returns a cluster of `nodes`, whose first three report that they have neither database.
    fn cluster(nodes: u8, directory: &str) -> View {
        let (mut view, shop) = (View::default(), name("shop"));
        let databases =
            format!(r#"{{"a":{{"path":"{directory}a"}},"b":{{"path":"{directory}b"}}}}"#);
        let app = format!(
            r#"{{"build":1,"definition":{{"name":"shop","run":["x"],"database":{databases}}}}}"#
        );
        put(&mut view, &Key::App(shop.clone()), app.as_bytes());
        let table = Table { nodes: (0..3).map(|n| Id(node(n))).collect(), ..Table::default() };
        put(&mut view, &Key::Table(shop), &encode(&table));
        (0..nodes).for_each(|n| put(&mut view, &Key::Up(node(n)), b"{}"));
        for n in 0..3 {
            report(&mut view, "a", n, ABSENT);
            report(&mut view, "b", n, ABSENT);
        }
        view
    }

    fn report(view: &mut View, database: &str, n: u8, value: &[u8]) {
        put(view, &Key::Copy(name("shop"), name(database), node(n)), value);
    }

    fn creators(view: &View, database: &str) -> Vec<u8> {
        let of = (&name("shop"), &name(database));
        (0..5).filter(|n| decide(view, of, node(*n), None) == Creation::Create).collect()
    }

    #[test]
    fn one_node_creates_a_database_where_the_others_are() {
        let mut view = cluster(3, "/srv/");
        assert_eq!([creators(&view, "a"), creators(&view, "b")], [[0], [0]]);
        report(&mut view, "a", 2, b"{}");
        assert!(creators(&view, "a").is_empty());
        assert_eq!(creators(&view, "b"), [2]);
    }

    #[test]
    fn a_database_that_was_restored_on_an_ineligible_node_is_not_created() {
        let mut view = cluster(4, "");
        let shop = name("shop");
        let mut app = view.app(&shop).unwrap().clone();
        app.moved = Some(Moved { to: Id(node(3)), at: 1 });
        put(&mut view, &Key::App(shop.clone()), &encode(&app));
        assert_eq!(decide(&view, (&shop, &name("a")), node(0), None), Creation::MayBeOn(node(3)));
    }

    #[test]
    fn a_database_that_may_exist_is_not_created() {
        for unknown in [&br#"{"reading":true}"#[..], br#"{"failed":true}"#, br#"{"why":"bad"}"#] {
            let mut view = cluster(3, "");
            report(&mut view, "a", 1, unknown);
            assert!(creators(&view, "a").is_empty());
        }
        let (mut view, of) = (cluster(3, ""), (&name("shop"), &name("a")));
        assert_eq!(decide(&view, of, node(0), Some(node(4))), Creation::MayBeOn(node(4)));
        let synced = Synced::new(1, Id(node(0)), [Id(node(0))].into());
        put(&mut view, &Key::Database(name("shop"), name("a")), &encode(&synced));
        assert!(creators(&view, "a").is_empty(), "a lost database is not replaced");
    }

    #[test]
    fn every_eligible_node_is_asked() {
        for directory in ["/srv/", ""] {
            let (mut view, of) = (cluster(4, directory), (&name("shop"), &name("a")));
            assert!(is_asked(&view, of.0, node(3)) && !is_asked(&view, of.0, node(4)));
            assert_eq!(decide(&view, of, node(0), None), Creation::MayBeOn(node(3)));
            report(&mut view, "a", 3, b"{}");
            assert_eq!(decide(&view, of, node(0), None), Creation::MayBeOn(node(3)));
            report(&mut view, "a", 3, ABSENT);
            assert_eq!(creators(&view, "a"), [0]);
        }
    }
}
