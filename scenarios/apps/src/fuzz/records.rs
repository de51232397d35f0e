//! Fuzzes a node's view of the registry's keys, following the table in
//! `docs/protocols/applications.md`.
//!
//! Properties: each query is answered from the current keys of that application, database and node
//! alone. An unreadable value counts as absent, except that an application retains its previous
//! record. Deleted keys leave no state. A zone fails over to its most advanced complete replica.

use quorate_core::apps::definition::confinement::Grant;
use quorate_core::apps::definition::{Database, Definition};
use quorate_core::apps::program::own_user;
use quorate_core::apps::record::{App, Card, CopyReport, Key, State, Synced, Table, View, encode};
use quorate_core::apps::ring::registry::{Owner, RingKey, RingMember};
use quorate_core::apps::values::{Id, Name, Span};
use quorate_core::apps::zone::{Followed, SwitchoverRequest};
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_sim::Rng;
use serde::Serialize;

use super::generators::{OWN, STATES, claim, node, report, zone};
use super::{Mark, check_equal};

pub(super) const MARKS: &[&str] = &["several complete replicas", "unreadable application record"];

#[derive(Default)]
struct ViewModel {
    all: SortedMap<Key, Vec<u8>>,
    unread: SortedSet<Name>,
    /// Parsed values that the checks need.
    apps: SortedMap<Name, App>,
    followed: SortedMap<Key, Followed>,
    working: SortedSet<Key>,
}

fn names() -> [Name; 2] {
    ["a", "a-b"].map(|name| name.parse().expect("a name"))
}

fn app(rng: &mut Rng, name: Name) -> App {
    let mut definition = Definition::new(name, vec!["/a".to_owned()]);
    for name in names().into_iter().take(rng.below(3) as usize) {
        let database = Database { path: name.to_string(), copies: 2, keep: Span(0) };
        definition.database.insert(name, database);
    }
    let mut zone = (!rng.one_in(4)).then(|| zone(rng));
    // Set every field, to test that it survives serialization.
    if let Some(it) = zone.as_mut().filter(|_| rng.one_in(2)) {
        (it.wants, it.elected, it.turn, it.is_stopped_there) =
            (Some(claim(rng, 5)), Some(claim(rng, 5)), 7, true);
        it.began.insert(definition.name.clone(), vec![1, 2]);
    }
    App { definition, build: 1, stopped: rng.one_in(2), moved: None, zone }
}

fn followed(rng: &mut Rng) -> Followed {
    let some = names().into_iter().take(rng.below(3) as usize);
    let positions = some.map(|name| (name, (rng.below(5), rng.below(9)))).collect();
    let mut claim = claim(rng, 1);
    claim.zone = OWN;
    Followed {
        claim: (!rng.one_in(5)).then_some(claim),
        stands: positions,
        at_ms: rng.below(9),
        given: Some(SwitchoverRequest { claim, turn: 1 }),
        silent_ms: Some(2),
        left_ms: Some(3),
        why: "a".to_owned(),
        aside: "b".to_owned(),
        ..Followed::default()
    }
}

/// Checks what an application gets that is applied without `user` and `confine`.
fn check_identity(view: &View, name: &Name) -> Result<(), String> {
    let mut definition = Definition::new(name.clone(), vec!["/bin/app".to_owned()]);
    let prefix = Grant::of(name, None).map(|grant| grant.prefix());
    check_equal(
        "a token must be for the application's own keys",
        prefix,
        Some(format!("{name}/")),
    )?;

    let keeps_user = view.app(name).is_some_and(|app| !app.definition.run.is_empty());
    let is_refused = own_user::assign(view, &mut definition, true).is_err();
    let has_own = definition.user.as_deref().and_then(own_user::id_of).is_some();
    check_equal(
        "only a new application gets its own user, or waits for older nodes",
        has_own || is_refused,
        !keeps_user,
    )
}

pub(super) fn judge(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let (mut view, mut model) = (View::default(), ViewModel::default());
    for step in 0..120 {
        let (name, other, at) = (rng.any(&names()), rng.any(&names()), node(rng.below(3)));
        let (key, value) = model.draw(rng, (name.clone(), other.clone(), at), mark);
        view.take(key.text().as_bytes(), value.as_deref());
        model.answers(&view, (&name, &other, at))?;
        check_identity(&view, &name)?;
        model.zones(&view, &name, mark).map_err(|wrong| format!("step {step}: {wrong}"))?;
    }
    for key in model.all.into_keys().chain(model.unread.into_iter().map(Key::App)) {
        view.take(key.text().as_bytes(), None);
    }
    check_equal("the view must be empty once all keys are deleted", view, View::default())
}

impl ViewModel {
    fn draw(
        &mut self,
        rng: &mut Rng,
        (name, other, at): (Name, Name, NodeId),
        mark: Mark<'_>,
    ) -> (Key, Option<Vec<u8>>) {
        let (id, number) = (Id(at), rng.below(9));
        let (new, copy, state) = (app(rng, name.clone()), followed(rng), rng.any(&STATES));
        let (key, value) = match rng.below(14) {
            0 | 1 => (Key::App(name), encode(&new)),
            2 => (
                Key::Table(name),
                encode(&Table { nodes: vec![id], from: Some(id), ..Table::default() }),
            ),
            3 => (Key::Report(name, at), encode(&report(state, number))),
            4 => (Key::Database(name, other), encode(&Synced::new(number, id, [id].into()))),
            5 => (
                Key::Copy(name, other, at),
                encode(&CopyReport { behind: [(id, number)].into(), ..CopyReport::default() }),
            ),
            6 => (
                Key::Ring(name, RingKey::Seat(at)),
                encode(&RingMember { address: number.to_string() }),
            ),
            7 => (
                Key::Ring(name, RingKey::Owner(u16::from(at.0[0]))),
                encode(&Owner { node: id, seat: number }),
            ),
            8 => {
                (Key::Card(at), encode(&Card { capacity: Some(number as u32), ..Card::default() }))
            }
            9 => (Key::Up(at), b"{}".to_vec()),
            _ => (Key::Followed(name, at), encode(&copy)),
        };
        let (is_gone, is_odd) = (rng.one_in(6), rng.one_in(8) && !matches!(key, Key::Up(_)));
        let odd = match &key {
            // A record whose name differs from its key.
            Key::App(_) if rng.one_in(2) => encode(&app(rng, "c".parse().expect("a name"))),
            _ => b"7".to_vec(),
        };
        if let (Key::App(name), false, true) = (&key, is_gone, is_odd) {
            mark("unreadable application record");
            self.unread.insert(name.clone());
            return (key, Some(odd));
        }
        self.all.remove(&key);
        self.working.remove(&key);
        if let Key::App(name) = &key {
            self.unread.remove(name);
            self.apps.remove(name);
            self.apps.extend((!is_gone).then(|| (name.clone(), new)));
        }
        if is_gone || is_odd {
            return (key, (!is_gone).then_some(odd));
        }
        self.all.insert(key.clone(), value.clone());
        self.followed.insert(key.clone(), copy);
        self.working
            .extend((state != State::StandingBy && state != State::Failed).then(|| key.clone()));
        (key, Some(value))
    }

    fn is(&self, key: &Key, answer: Option<&impl Serialize>) -> Result<(), String> {
        if answer.map(encode).as_ref() == self.all.get(key) {
            Ok(())
        } else {
            Err(format!("the view must return the registry's current value: {key:?} differs"))
        }
    }

    fn having(&self, key: impl Fn(NodeId) -> Key) -> Vec<NodeId> {
        (0..3).map(node).filter(|at| self.all.contains_key(&key(*at))).collect()
    }

    fn lists<'a, T: Serialize + 'a>(
        &self,
        key: impl Fn(NodeId) -> Key,
        answer: impl Iterator<Item = (NodeId, &'a T)>,
    ) -> Result<(), String> {
        let nodes = answer.map(|(at, it)| self.is(&key(at), Some(it)).map(|()| at));
        check_equal(
            "a listing must contain exactly the nodes that have the key",
            nodes.collect::<Result<Vec<_>, _>>()?,
            self.having(&key),
        )
    }

    fn answers(
        &self,
        view: &View,
        (name, other, at): (&Name, &Name, NodeId),
    ) -> Result<(), String> {
        let (own, ring) = (|| name.clone(), view.ring(name));
        check_equal(
            "the view must list exactly the readable applications",
            view.apps().collect::<Vec<_>>(),
            self.apps.iter().collect(),
        )?;
        check_equal(
            "the view must list exactly the unreadable applications",
            view.unread().collect::<Vec<_>>(),
            self.unread.iter().collect(),
        )?;
        self.is(&Key::Table(own()), view.placed(name))?;
        check_equal(
            "a node must hand over exactly when the table names it as the source",
            view.gives_way(name, at),
            view.table(name) == [Id(at)],
        )?;
        self.is(&Key::Database(own(), other.clone()), view.synced(name, other))?;
        self.is(&Key::Card(at), view.card(at))?;
        self.is(&Key::Report(own(), at), view.report(name, at))?;
        self.is(&Key::Ring(own(), RingKey::Seat(at)), ring.and_then(|it| it.seat(at)))?;
        self.lists(|at| Key::Report(own(), at), view.reports(name))?;
        self.lists(|at| Key::Copy(own(), other.clone(), at), view.copies(name, other))?;
        self.lists(|at| Key::Followed(own(), at), view.followed(name))?;
        let owners =
            ring.into_iter().flat_map(|it| it.owners()).map(|(at, it)| (node(at.into()), it));
        self.lists(|at| Key::Ring(own(), RingKey::Owner(at.0[0].into())), owners)?;
        let nodes = [self.having(Key::Up), self.having(Key::Card)];
        check_equal(
            "the view must list exactly the known and live nodes",
            (view.is_up(at), view.nodes()),
            (nodes[0].contains(&at), nodes.concat().into_iter().collect()),
        )?;
        let working =
            names().into_iter().filter(|it| self.working.contains(&Key::Report(it.clone(), at)));
        check_equal(
            "the view must list exactly the applications that run on a node",
            view.running_on(at).cloned().collect::<Vec<_>>(),
            working.collect(),
        )
    }

    fn zones(&self, view: &View, name: &Name, mark: Mark<'_>) -> Result<(), String> {
        let Some(app) = view.app(name) else {
            return check_equal(
                "an unknown application must have no replica",
                view.furthest(name),
                None,
            );
        };
        let zone = app.zone.as_ref();
        let owns = zone.is_none_or(|it| it.claim.zone == OWN);
        let keeps = owns && zone.is_none_or(|it| it.gives.is_none());
        let is_stopped =
            app.stopped && keeps || zone.and_then(|it| it.witness).is_some_and(|it| it.zone == OWN);
        let meant = (keeps && !app.stopped, is_stopped, owns && !is_stopped);
        check_equal(
            "(runs, is stopped, has replicas) must follow from the application's zone state",
            (app.runs(), app.rests(), app.has_copies()),
            meant,
        )?;
        let key = |at| Key::Followed(name.clone(), at);
        let mut whole = Vec::new();
        view.followed(name).try_for_each(|(at, it)| {
            check_equal("a replica's report must be read as written", it, &self.followed[&key(at)])
        })?;
        for (at, it) in self.having(key).into_iter().map(|at| (at, &self.followed[&key(at)])) {
            check_equal(
                "a replica's checksums must be those of its reported positions",
                it.sums(),
                it.stands.iter().map(|(name, it)| (name.clone(), it.1)).collect(),
            )?;
            if it.claim.is_some() && it.stands.len() == app.definition.database.len() {
                whole.push((it.claim, it.stands.values().map(|it| it.0).sum::<u64>(), at));
            }
        }
        if whole.len() > 1 {
            mark("several complete replicas");
        }
        check_equal(
            "the most advanced complete replica must be chosen",
            view.furthest(name).map(|it| it.0),
            whole.iter().max().map(|it| it.2),
        )
    }
}
