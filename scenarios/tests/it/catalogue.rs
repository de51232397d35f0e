//! Tests the scenario catalogue, and the simplification of operations.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::machine::NodeId;
use quorate_core::store::Change;
use quorate_scenarios::small::CONFIGURATIONS;
use quorate_scenarios::{Keys, Lie, Mesh, Op, catalogue, find, origin};
use quorate_sim::explore::small::{Bounds, Ended};
use quorate_sim::picture::kind_of;
use quorate_sim::trace::What;
use quorate_sim::trial::{Keep, Start};
use quorate_sim::{CONTINUE, System};

#[test]
fn the_scenarios_with_small_limits_are_included() {
    let is_included = catalogue().any(|scenario| scenario.name.ends_with("+limits"));
    assert!(is_included, "they need debug assertions: use the profile `dev` or `campaign`");
}

#[test]
fn scenario_names_are_unique() {
    let names: BTreeSet<&str> = catalogue().map(|scenario| scenario.name).collect();
    assert_eq!(names.len(), catalogue().count());
    for (name, system) in
        [("swarm", "mesh"), ("voters", "voters"), ("fleet", "fleet"), ("cluster", "cluster")]
    {
        assert!(find(name).is_some_and(|scenario| scenario.system == system), "{name}");
    }
    assert!(find("nothing").is_none());
}

/// Claiming a mark is enough, because each scenario is run until it reaches the marks in its table.
#[test]
fn some_scenario_of_meshes_reaches_each_of_their_marks() {
    let meshes = catalogue().filter(|scenario| scenario.system == "mesh");
    let reached: BTreeSet<&str> = meshes.flat_map(|scenario| scenario.marks).copied().collect();
    let missing: Vec<&&str> = Mesh::MARKS.iter().filter(|mark| !reached.contains(*mark)).collect();
    assert!(
        missing.is_empty(),
        "every coverage mark of the mesh must be claimed by a scenario: none claims {missing:?}"
    );
}

/// Checks the node states shown in diagrams and interactive replays, and the message kinds by which
/// the HTML page filters.
#[test]
fn every_system_describes_the_state_of_its_nodes() {
    let tried = [
        ("offline_write", "tips", "Sync"),
        ("voters", "promised", "Prepare"),
        ("fleet", "votes", "Answer"),
        ("cluster", "registry", "Log Prepare"),
        ("mirrors", "leased to", "Receipt"),
    ];
    for (name, label, kind) in tried {
        let trial = find(name).expect("a scenario").trial;
        let replay = trial.replay(&origin(), &Start::Seed(1), Keep::States);
        let replay = replay.expect("a seed can be run");
        for node in &replay.nodes {
            assert!(node.lines().count() > 2, "{name}: {node}");
        }
        let states = replay.outcome.states.expect("they were kept");
        assert!(states.labels.contains(&label), "{name}: {:?}", states.labels);
        let events = replay.outcome.trace.expect("it was recorded");
        let sent = events.iter().filter(|event| event.what == What::Send);
        let kinds: BTreeSet<String> = sent.map(|event| kind_of(&event.detail)).collect();
        assert!(kinds.iter().any(|known| known.starts_with(kind)), "{name}: {kinds:?}");
    }
}

#[test]
fn simplification_terminates() {
    let mesh = Mesh::new(3);
    let key = Bytes::from_static(b"k");
    let add = Change::Add { key: key.clone(), delta: 3 };
    let invite = Change::Invite { node: NodeId([1; 32]) };
    let ops = [
        Op::Write(vec![add, Change::Delete { key }, invite]),
        Op::Import(600),
        Op::Lie(Lie::Orphans(2_200)),
        Op::Watch(Keys::all()),
    ];
    for mut op in ops {
        let mut times = 0;
        while let Some(next) = mesh.simpler(&op).pop() {
            times += 1;
            assert!(times < 100, "simplification must terminate: it does not for {op:?}");
            op = next;
        }
    }
    assert_eq!(mesh.simpler(&Op::Lie(Lie::Garbage)), []);
}

#[test]
fn every_state_of_a_small_election_holds() {
    // Omits the crash, which would make the search take seconds.
    let [election, _] = &CONFIGURATIONS;
    let mut reported = 0;
    let found = election.explore(Bounds { crashes: 0, ..election.bounds }, &mut |progress| {
        reported = progress.states;
        CONTINUE
    });
    assert_eq!((found.violation.as_ref(), found.ended), (None, Ended::Complete), "{found}");
    assert_eq!(reported, found.states);
    assert!(found.states > 10_000, "{found}");
}
