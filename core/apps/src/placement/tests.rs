use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec;

use super::*;
use crate::definition::Definition;
use crate::record::{Key, Report};

fn node(n: usize) -> NodeId {
    let mut id = [0; 32];
    id[..8].copy_from_slice(&(n as u64).to_be_bytes());
    NodeId(id)
}

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

/// Returns a view with `count` nodes that are up.
fn nodes(count: usize) -> View {
    let mut view = View::default();
    (0..count).for_each(|n| view.take(Key::Up(node(n)).text().as_bytes(), Some(b"{}")));
    view
}

impl View {
    fn with(mut self, app: &str, change: impl FnOnce(&mut App)) -> View {
        let definition = Definition::new(name(app), vec!["/bin/app".into()]);
        let mut app = App { definition, build: 1, stopped: false, moved: None, zone: None };
        change(&mut app);
        assert_eq!(app.definition.check(), Ok(()));
        self.apps.insert(app.definition.name.clone(), app);
        self
    }

    fn pool(self, app: &str, count: u32) -> View {
        self.with(app, |app| {
            app.definition.mode = Mode::Pool;
            app.definition.count = Some(count);
        })
    }

    fn labelled(mut self, n: usize, label: &str) -> View {
        self.cards.entry(node(n)).or_default().labels.insert(label.parse().unwrap());
        self
    }

    /// Plans, applies the plan to the view, and marks all placed instances as running.
    fn apply_plan(&mut self, allowance: Allowance) -> Plan {
        let plan = plan(self, allowance);
        for (name, table) in plan.tables.clone() {
            match table {
                Some(table) => drop(self.tables.insert(name, table)),
                None => drop(self.tables.remove(&name)),
            }
        }
        self.reports.clear();
        let tables = self.tables.clone();
        for (name, Table { nodes, .. }) in tables {
            let singleton = self.apps[&name].definition.mode == Mode::Singleton;
            for (at, id) in nodes.iter().enumerate() {
                let holds = !singleton || at == 0;
                let report = Report {
                    details: None,
                    state: if holds { State::Ready } else { State::StandingBy },
                    build: 1,
                    token: (singleton && holds).then_some(1),
                    priority: None,
                    failures: 0,
                    since_ms: 0,
                    why: String::new(),
                };
                self.reports.entry(name.clone()).or_default().insert(id.0, report);
            }
        }
        plan
    }

    fn at(&self, app: &str) -> Vec<usize> {
        let number = |id: &Id| u64::from_be_bytes(id.0.0[..8].try_into().unwrap()) as usize;
        self.table(&name(app)).iter().map(number).collect()
    }
}

const NONE: Allowance = Allowance { leaving: 0, better: 0 };

#[test]
fn labels_decide_and_ties_go_to_the_lowest_id() {
    let mut view = nodes(4).labelled(1, "disk=ssd").labelled(2, "disk=ssd").labelled(3, "disk=hdd");
    view = view.labelled(1, "old").labelled(3, "zone=a").with("shop", |app| {
        app.definition.place.need = vec!["disk".parse().unwrap()];
        app.definition.place.avoid = vec!["old".parse().unwrap()];
        app.definition.place.prefer = vec!["zone=a".parse().unwrap()];
    });
    view.apply_plan(Allowance::ALL);
    assert_eq!(view.at("shop"), [3, 2, 1]);
    assert!(plan(&view, Allowance::ALL).tables.is_empty(), "a second plan changes nothing");
    let judged = explain(&view, &name("shop"));
    assert_eq!(judged[0].node, node(3));
    assert!(
        judged[3].score.is_none()
            && judged[3].reasons[0].text.contains("does not have the label `disk`")
    );
}

#[test]
fn a_singleton_stays_and_a_pool_levels_the_load() {
    let mut view = nodes(2).pool("a", 1).pool("b", 1).pool("c", 1).pool("d", 1).with("e", |_| {});
    view.apply_plan(Allowance::ALL);
    let loads =
        |view: &View, n| "abcde".chars().filter(|app| view.at(&format!("{app}"))[0] == n).count();
    assert_eq!((loads(&view, 0), loads(&view, 1)), (3, 2));
    // The second node goes down for a while.
    view.up.remove(&node(1));
    view.apply_plan(NONE);
    assert_eq!(loads(&view, 0), 5, "an application that runs nowhere is placed at once");
    view.up.insert(node(1));
    let single = view.at("e");
    assert!(view.apply_plan(NONE).postponed);
    assert_eq!(loads(&view, 0), 5);
    view.apply_plan(Allowance { leaving: 0, better: 1 });
    assert_eq!(loads(&view, 0), 4);
    view.apply_plan(Allowance::ALL);
    assert_eq!(loads(&view, 0), 3);
    assert_eq!(view.at("e")[0], single[0], "a singleton does not move to balance load");
    assert!(!plan(&view, Allowance::ALL).postponed);
}

#[test]
fn optional_moves_wait_for_the_maintenance_window() {
    let thursday = |hour: u64| WallTime(1_767_225_600_000 + hour * 3_600_000);
    let mut view = nodes(2).pool("a", 1).pool("b", 1).pool("c", 1).pool("d", 1);
    view.up.remove(&node(1));
    view.apply_plan(Allowance::ALL);
    view.up.insert(node(1));
    for app in view.apps.values_mut() {
        app.definition.place.window = Some("02:00-04:00".parse().unwrap());
    }
    let early = plan_at(&view, Allowance::ALL, thursday(1));
    assert_eq!((early.tables.len(), early.opens_ms, early.postponed), (0, Some(3_600_000), false));
    let (to, window, opens_ms) = awaits(&view, &name("a"), thursday(1)).unwrap();
    assert_eq!((to, &*window.to_string(), opens_ms), (node(1), "02:00-04:00", 3_600_000));
    assert_eq!(plan_at(&view, Allowance::ALL, thursday(2)).tables.len(), 2);
    assert_eq!(awaits(&view, &name("a"), thursday(2)), None);
    // A node's maintenance window applies too.
    view.cards.entry(node(1)).or_default().window = Some("thu 03:00-04:00".parse().unwrap());
    assert_eq!(plan_at(&view, Allowance::ALL, thursday(2)).opens_ms, Some(3_600_000));
    // Moves off a drained node ignore maintenance windows.
    view.cards.entry(node(0)).or_default().draining = true;
    assert_eq!(plan_at(&view, Allowance::ALL, thursday(1)).tables.len(), 4);
}

#[test]
fn instances_leave_a_drained_node_if_another_is_eligible() {
    let mut view = nodes(3).pool("web", 2).with("shop", |_| {});
    view.apply_plan(Allowance::ALL);
    let before = (view.at("web"), view.at("shop"));
    let drained = before.1[0];
    view.cards.entry(node(drained)).or_default().draining = true;
    assert!(view.apply_plan(NONE).postponed && view.at("shop")[0] == drained);
    // A move in progress is not charged to the allowance again.
    let moving = plan(&view, Allowance { leaving: 2, better: 0 });
    let tables = moving.tables.into_iter().filter_map(|(name, table)| Some((name, table?)));
    let mut under_way = view.clone();
    under_way.tables.extend(tables);
    assert_eq!(under_way.tables[&name("shop")].from, Some(Id(node(drained))));
    assert!(plan(&under_way, NONE).tables.is_empty());
    under_way.apply_plan(NONE);
    assert_eq!(plan(&under_way, NONE).tables[&name("shop")].as_ref().unwrap().from, None);
    view.apply_plan(Allowance::ALL);
    assert!(view.at("shop")[0] != drained && !view.at("web").contains(&drained));
    for n in 0..3 {
        view.cards.entry(node(n)).or_default().draining = true;
    }
    let (web, shop) = (view.at("web"), view.at("shop")[0]);
    assert!(!view.apply_plan(Allowance::ALL).postponed);
    assert_eq!(
        (view.at("web"), view.at("shop")),
        (web, vec![shop]),
        "instances stay when no other node is eligible"
    );
    view.reports.clear();
    assert!(
        plan(&view, NONE).tables.values().all(Option::is_none),
        "an instance that is not running is not started on a drained node"
    );
}

#[test]
fn a_move_request_outweighs_labels_and_a_failure_outweighs_both() {
    let mut view = nodes(3).labelled(0, "zone=a").with("shop", |app| {
        app.definition.place.prefer = vec!["zone=a".parse().unwrap()];
    });
    view.apply_plan(Allowance::ALL);
    assert_eq!(view.at("shop"), [0, 1, 2]);
    let moved = Some(Moved { to: Id(node(2)), at: 7 });
    view.apps.get_mut(&name("shop")).unwrap().moved = moved;
    view.apply_plan(NONE);
    assert_eq!(view.at("shop"), [2, 0, 1], "an operator's move needs no allowance");
    let report = view.reports.get_mut(&name("shop")).unwrap().get_mut(&node(2)).unwrap();
    (report.state, report.token) = (State::Failed, None);
    let plan = plan(&view, NONE);
    let table = plan.tables[&name("shop")].as_ref().unwrap();
    assert_eq!(table.nodes, [Id(node(0)), Id(node(1))]);
    // After the target node has died, an old move request does not pull the application back.
    view.up.remove(&node(2));
    view.apply_plan(NONE);
    view.up.insert(node(2));
    view.apply_plan(Allowance::ALL);
    assert_eq!(view.at("shop"), [0, 1, 2]);
    view.apps.get_mut(&name("shop")).unwrap().moved = Some(Moved { to: Id(node(2)), at: 8 });
    view.apply_plan(NONE);
    assert_eq!(view.at("shop")[0], 2, "a new move request applies");
}

#[test]
fn a_move_survives_another_candidate_acquiring_the_lock_first() {
    let (mut view, shop) = (nodes(3).with("shop", |_| {}), name("shop"));
    view.apply_plan(Allowance::ALL);
    // Node 0 has the lock, but the placer sees the request before that node's report.
    let reports = core::mem::take(&mut view.reports);
    view.apps.get_mut(&shop).unwrap().moved = Some(Moved { to: Id(node(2)), at: 7 });
    view.apply_plan(NONE);
    view.reports = reports;
    view.apply_plan(NONE);
    assert_eq!(view.at("shop")[0], 2);
}

#[test]
fn affinity_anti_affinity_and_capacity() {
    let mut view = nodes(3).with("db", |_| {}).with("shop", |app| {
        app.definition.place.beside = vec![name("db")];
    });
    view = view.with("billing", |app| app.definition.place.apart_from = vec![name("shop")]);
    view.apply_plan(Allowance::ALL);
    view.apply_plan(Allowance::ALL);
    assert_eq!(view.at("db")[0], view.at("shop")[0]);
    assert_ne!(view.at("billing")[0], view.at("shop")[0]);
    let mut view = nodes(2).pool("web", 2).with("big", |app| app.definition.size = 5);
    view.cards.entry(node(0)).or_default().capacity = Some(4);
    view.cards.entry(node(1)).or_default().capacity = Some(5);
    view.apply_plan(Allowance::ALL);
    assert_eq!((view.at("big")[0], view.at("web")), (1, vec![0]));
}

/// Otherwise an application would move to a less loaded node, those with affinity to it would
/// follow, and so on for ever.
#[test]
fn the_load_of_followers_does_not_cause_a_move() {
    let mut view = nodes(2).pool("db", 1).with("shop", |app| {
        app.definition.place.beside = vec![name("db")];
        app.definition.size = 3;
    });
    (0..3).for_each(|_| drop(view.apply_plan(Allowance::ALL)));
    assert_eq!(view.at("db")[0], view.at("shop")[0]);
    assert!(plan(&view, Allowance::ALL).tables.is_empty());
}

#[test]
fn an_application_moves_only_if_its_followers_can() {
    let mut view = nodes(2).labelled(1, "zone=a").pool("db", 1).with("shop", |app| {
        app.definition.place.beside = vec![name("db")];
        app.definition.size = 3;
    });
    view.apply_plan(Allowance::ALL);
    view.cards.entry(node(1)).or_default().capacity = Some(3);
    let run_placer = |view: &mut View| {
        view.apps.get_mut(&name("db")).unwrap().definition.place.prefer =
            vec!["zone=a".parse().unwrap()];
        (0..3).for_each(|_| drop(view.apply_plan(Allowance::ALL)));
        [view.at("db")[0], view.at("shop")[0]]
    };
    assert_eq!(run_placer(&mut view), [0, 0]);
    view.cards.entry(node(1)).or_default().capacity = Some(4);
    assert_eq!(run_placer(&mut view), [1, 1]);
}

#[test]
fn applications_with_mutual_affinity_leave_a_node_together() {
    let mut view = nodes(3).with("db", |app| app.definition.place.beside = vec![name("shop")]);
    view = view.with("shop", |app| app.definition.place.beside = vec![name("db")]);
    view.apply_plan(Allowance::ALL);
    assert_eq!([view.at("db")[0], view.at("shop")[0]], [0, 0]);
    view.cards.entry(node(0)).or_default().draining = true;
    (0..3).for_each(|_| drop(view.apply_plan(Allowance::ALL)));
    assert_eq!([view.at("db")[0], view.at("shop")[0]], [1, 1]);
}

#[test]
fn an_unplaceable_application_causes_no_writes() {
    let view = nodes(1).with("shop", |app| {
        app.definition.place.need = vec!["disk".parse().unwrap()];
        app.moved = Some(Moved { to: Id(node(0)), at: 7 });
    });
    assert!(plan(&view, Allowance::ALL).tables.is_empty());
}

#[test]
fn stopped_and_removed_applications_have_no_table() {
    let mut view = nodes(2).with("shop", |_| {}).with("old", |_| {});
    view.apply_plan(Allowance::ALL);
    view.apps.get_mut(&name("shop")).unwrap().stopped = true;
    view.apps.remove(&name("old"));
    let none: BTreeMap<Name, Option<Table>> = [(name("old"), None), (name("shop"), None)].into();
    assert_eq!(plan(&view, NONE).tables, none);
}

#[test]
fn a_singleton_has_a_fixed_number_of_standbys() {
    let mut view = nodes(STANDBYS + 3).with("shop", |_| {});
    view.apply_plan(Allowance::ALL);
    assert_eq!(view.at("shop"), (0..=STANDBYS).collect::<Vec<usize>>());
}

#[test]
fn standbys_are_spread_over_the_nodes_and_stay_when_one_joins() {
    let mut view = nodes(20);
    view.up.remove(&node(0));
    for number in 0..95 {
        view = view.with(&format!("app{number}"), |_| {});
    }
    view.apply_plan(Allowance::ALL);
    for n in 1..20 {
        let stands_by = |table: &&Table| table.nodes[1..].contains(&Id(node(n)));
        let count = view.tables.values().filter(stands_by).count();
        assert!((9..=11).contains(&count), "node {n} stands by for {count} applications");
    }
    view.up.insert(node(0));
    assert_eq!(plan(&view, Allowance::ALL).tables, BTreeMap::new());
}

#[test]
fn the_programs_of_a_node_that_is_missing_are_spread_over_the_others() {
    let names: Vec<String> = (0..30).map(|number| format!("app{number}")).collect();
    let mut view = nodes(3);
    for app in &names {
        view = view.with(app, |_| {});
        assert_eq!(view.apply_plan(Allowance::ALL).tables.len(), 1, "the others keep their order");
    }
    for pair in [[0, 1], [0, 2], [1, 0], [1, 2], [2, 0], [2, 1]] {
        let count = names.iter().filter(|app| view.at(app)[..2] == pair).count();
        assert_eq!(count, 5, "{pair:?} are the primary and its first standby");
    }
}

#[test]
fn a_pool_instance_leaves_an_ineligible_node_only_with_allowance() {
    let mut view = nodes(3).pool("web", 2);
    view.apply_plan(Allowance::ALL);
    let before = view.at("web");
    view.cards.entry(node(before[0])).or_default().draining = true;
    assert!(view.apply_plan(NONE).postponed);
    assert_eq!(view.at("web"), before);
    view.apply_plan(Allowance { leaving: 1, better: 0 });
    assert!(view.at("web").len() == 2 && !view.at("web").contains(&before[0]));
}

#[test]
fn a_follower_without_data_can_go_where_all_that_it_follows_can() {
    let mut view = nodes(3).labelled(0, "a=b").labelled(2, "a=b");
    view = view.with("db", |app| app.definition.place.need = vec!["a=b".parse().unwrap()]);
    view = view.with("shop", |app| app.definition.place.beside = vec![name("db")]);
    view = view.with("cron", |app| app.definition.place.beside = vec![name("shop")]);
    (0..3).for_each(|_| drop(view.apply_plan(Allowance::ALL)));
    let [home, standby] = view.at("db")[..] else { panic!("two nodes have the label") };
    assert_eq!(view.at("cron"), [home]);
    assert_eq!(followed_to(&view, &name("cron")), [node(standby)]);
    view.apps.get_mut(&name("shop")).unwrap().definition.place.nodes = vec![node(home).to_string()];
    assert!(followed_to(&view, &name("cron")).is_empty());
}

#[test]
fn a_follower_with_a_database_has_replicas_where_its_leader_has_standbys() {
    use crate::definition::Database;

    let mut view = nodes(6).labelled(4, "big").labelled(5, "big").labelled(3, "big");
    view = view.with("db", |app| app.definition.place.need = vec!["big".parse().unwrap()]);
    view = view.with("shop", |app| {
        let main = Database { path: "main.db".into(), copies: 2, keep: crate::values::Span(0) };
        app.definition.database.insert(name("main"), main);
        app.definition.place.beside = vec![name("db")];
    });
    (0..3).for_each(|_| drop(view.apply_plan(Allowance::ALL)));
    assert_eq!([view.at("db"), view.at("shop")], [[3, 4, 5]; 2]);
}

#[test]
fn a_database_without_a_primary_starts_where_an_in_sync_replica_is() {
    use crate::definition::Database;
    use crate::record::{Synced, encode};

    let mut view = nodes(6).with("shop", |app| {
        let main = Database { path: "main.db".into(), copies: 2, keep: crate::values::Span(0) };
        app.definition.database.insert(name("main"), main);
    });
    let members = [Id(node(4)), Id(node(5))];
    let synced = Synced::new(1, members[0], members.into());
    let key = Key::Database(name("shop"), name("main")).text();
    view.take(key.as_bytes(), Some(&encode(&synced)));
    view.apply_plan(Allowance::ALL);
    assert_eq!(view.table(&name("shop"))[..2], members);
    view.apply_plan(Allowance::ALL);
    assert_eq!(view.table(&name("shop"))[0], members[0], "the application stays once it runs");
}

#[test]
fn a_heavy_preference_beats_two_light_ones_but_not_an_avoided_label() {
    let view = nodes(3).labelled(0, "a").labelled(0, "b").labelled(1, "c");
    let view = ["a", "b", "c", "old"].into_iter().fold(view, |view, it| view.labelled(2, it));
    let mut view = view.with("shop", |app| {
        let place = r#"{"prefer":["a","b","c"],"weights":{"c":97},"avoid":["old"]}"#;
        app.definition.place = serde_json::from_str(place).unwrap();
    });
    view.apply_plan(Allowance::ALL);
    assert_eq!(view.at("shop"), [1, 0, 2]);
}

#[test]
fn rebalancing_evens_out_singletons_and_respects_their_preferences() {
    let view = ["b", "c", "d", "e", "f"].into_iter().fold(nodes(1), |it, app| it.with(app, |_| ()));
    let prefers = |app: &mut App| app.definition.place.prefer = vec!["ssd".parse().unwrap()];
    let mut view = view.labelled(0, "ssd").with("a", prefers);
    view.apply_plan(Allowance::ALL);
    view.up.extend([node(1), node(2), node(3)]);
    view.cards.entry(node(3)).or_default().cordoned = true;
    for transfer in rebalance::rebalance(&view) {
        view.apps.get_mut(&transfer.app).unwrap().moved =
            Some(Moved { to: Id(transfer.to), at: 2 });
    }
    view.apply_plan(NONE);
    assert_eq!([0, 1, 2, 3].map(|n| view.running_on(node(n)).count()), [2, 2, 2, 0]);
    assert_eq!((view.at("a")[0], rebalance::rebalance(&view)), (0, vec![]));
}

#[test]
fn a_node_that_joins_a_trial_is_a_canary_only_in_place_of_a_lost_one() {
    let mut view = nodes(3).pool("web", 2);
    view.up.remove(&node(0));
    view.apply_plan(Allowance::ALL);
    let mut next = view.apps[&name("web")].definition.clone();
    (next.run, next.update) =
        (vec!["v2".into()], serde_json::from_str(r#"{"strategy":"canary"}"#).ok());
    let (app, update) = crate::update::apply((&view.apps[&next.name], None), &next, 2).unwrap();
    view.take(Key::Update(name("web")).text().as_bytes(), Some(&crate::record::encode(&update)));
    view.apps.insert(name("web"), app);
    for (new, lost, table) in [(0, 2, [1, 0]), (3, 1, [3, 0])] {
        view.up.insert(node(new));
        view.up.remove(&node(lost));
        view.apply_plan(Allowance::ALL);
        assert_eq!(view.at("web"), table);
        assert!(plan(&view, Allowance::ALL).tables.is_empty());
    }
}
