//! The past of the nodes on which a test runs. Few faults show on a fresh cluster.
//!
//! `QUORATE_CONDITION` names a condition for all tests. If it is a number, each test draws one from
//! that seed and its own name.

use std::cell::Cell;
use std::ffi::OsString;
use std::time::Instant;

use sha2::{Digest, Sha256};

use super::{PATIENCE, TestNode, begin_registry, external_registry, pause_after};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Fresh,
    /// The nodes were stopped and started again.
    Restarted,
    /// The nodes were killed and started again.
    Killed,
    /// A cluster was restored from a backup.
    Restored,
    /// The nodes first ran the binary that `QUORATE_PREVIOUS` names.
    Upgraded,
    /// The nodes listen for their peers only on IPv6.
    Ipv6,
    /// The commands for keys and values use an encrypted secondary store.
    Secondary,
}

use Condition::{Fresh, Ipv6, Killed, Restarted, Restored, Secondary, Upgraded};

/// The conditions that need nothing from the machine.
const DRAWN: [Condition; 4] = [Fresh, Restarted, Killed, Restored];

/// The beginnings of the names of tests that run on fresh nodes instead, since a condition contradicts
/// what they test.
const EXEMPT: &[(Condition, &str)] = &[
    // It watches from revision 1.
    (Restored, "cluster::registry_writes_are_visible_everywhere"),
    // Their network namespaces have only IPv4 addresses.
    (Ipv6, "network::a_node_that_starts_before_its_network"),
    (Ipv6, "network::two_that_cannot_reach_each_other"),
];

/// The tests that cannot use a secondary store in place of the main one.
const ON_MAIN_STORE: &[&str] = &[
    // They also reach the main store through HTTP, a mirror or its files, or encrypt it themselves.
    "clients::",
    "http::",
    "long::",
    "mirror::",
    "monitoring::",
    "permissions::",
    "sealing::",
    "tokens::",
    "events::a_watch_is_limited",
    "keys::a_lease_outlasts",
    "output_files::no_command",
    "proofs::an_untrusted",
    "proofs::http",
    "proofs::javascript",
    "disk::a_corrupt_last",
    "disk::pruning_frees",
    // They name their stores, or have several meshes or threads.
    "backups::",
    "import::every_store",
    "keys::a_thief",
    "keys::every_node_rotates",
    "recovery::",
    "stores::",
    "hammer::",
    // They check the main store's own entries, members or status.
    "bootstrap::the_cluster_removes",
    "commands::commands_work_beside",
    "mesh::a_new_member_starts",
    "mesh::a_snapshot_in_a_file",
    "mesh::an_interrupted_sync",
    "proofs::a_removal",
    "rollout::",
];

thread_local! {
    /// Whether nodes and commands use the previous binary.
    static IS_BEFORE_UPGRADE: Cell<bool> = const { Cell::new(false) };
}

/// Returns the condition of this thread's test.
pub(crate) fn current() -> Condition {
    let thread = std::thread::current();
    let (Some(test), Ok(chosen)) = (thread.name(), std::env::var("QUORATE_CONDITION")) else {
        return Fresh;
    };
    let condition = match chosen.parse::<u64>() {
        Ok(seed) => {
            let hash = Sha256::digest(format!("{seed} {test}"));
            DRAWN[usize::from(hash[0]) % DRAWN.len()]
        }
        Err(_) => (DRAWN.into_iter().chain([Upgraded, Ipv6, Secondary]))
            .find(|it| format!("{it:?}").eq_ignore_ascii_case(&chosen))
            .expect("QUORATE_CONDITION is a seed or the name of a condition"),
    };
    let is_exempt = EXEMPT.iter().any(|(of, name)| *of == condition && test.starts_with(name))
        || condition == Secondary && ON_MAIN_STORE.iter().any(|name| test.starts_with(name));
    if is_exempt || external_registry().is_some() { Fresh } else { condition }
}

/// Returns an address with a free port, on the IP address that this test's nodes have.
pub(crate) fn any_port() -> &'static str {
    if current() == Ipv6 { "[::1]:0" } else { "127.0.0.1:0" }
}

pub(super) fn previous_binary() -> Option<OsString> {
    let named = || std::env::var_os("QUORATE_PREVIOUS").expect("QUORATE_PREVIOUS names a binary");
    IS_BEFORE_UPGRADE.get().then(named)
}

/// Starts `count` nodes, lets `prepare` give them a state, and then puts them into the condition.
pub(super) fn start_nodes(count: usize, prepare: impl FnOnce(&[TestNode])) -> Vec<TestNode> {
    let condition = current();
    // Shown if the test fails.
    println!("starting {count} nodes with QUORATE_CONDITION={condition:?}");
    IS_BEFORE_UPGRADE.set(condition == Upgraded);
    let mut nodes: Vec<TestNode> = (0..count).map(|_| TestNode::new()).collect();
    nodes.iter_mut().for_each(TestNode::start);
    prepare(&nodes);
    IS_BEFORE_UPGRADE.set(false);
    match condition {
        Killed => nodes.iter_mut().for_each(TestNode::kill),
        Restarted | Upgraded => nodes.iter_mut().for_each(|node| assert_eq!(node.terminate(), 0)),
        Fresh | Restored | Ipv6 | Secondary => return nodes,
    }
    nodes.iter_mut().for_each(TestNode::start);
    nodes
}

/// Starts a cluster of `count` voters, which the first one has founded and leads.
pub(crate) fn cluster_of(count: usize) -> Vec<TestNode> {
    begin_registry();
    let nodes = start_nodes(count, |nodes| {
        nodes[1..].iter().for_each(|other| nodes[0].admit(other));
        found(&nodes[0]);
        nodes[1..].iter().for_each(|other| _ = nodes[0].run(&["cluster", "add", &other.id]).ok());
    });
    if [Restarted, Killed, Upgraded].contains(&current()) {
        for node in &nodes {
            if count > 1 {
                repeat(node, &["sync"]);
            }
            repeat(node, &["reg", "list"]);
        }
        repeat(&nodes[0], &["cluster", "transfer-leader", &nodes[0].id]);
    }
    nodes
}

fn found(node: &TestNode) {
    if current() != Restored {
        node.run(&["cluster", "init"]).ok();
        return;
    }
    let mut lost = TestNode::new();
    lost.start();
    lost.run(&["cluster", "init"]).ok();
    let backup = lost.data.with_file_name("lost.backup");
    let backup = backup.to_str().unwrap();
    lost.backup(&["create", backup]).ok();
    lost.kill();
    node.backup(&["restore", backup]).ok();
}

#[allow(clippy::disallowed_methods, reason = "it polls a real process")]
fn repeat(node: &TestNode, args: &[&str]) {
    let until = Instant::now() + PATIENCE;
    loop {
        let began = Instant::now();
        let done = node.run(args);
        if done.code == 0 {
            return;
        }
        assert!(Instant::now() < until, "{args:?} keeps failing: {done:?}");
        std::thread::sleep(pause_after(began));
    }
}
