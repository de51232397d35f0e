//! Stress test: three real processes under kills, pauses and network partitions, with clients that
//! record their histories.
//!
//! Some clients read, write and compare-and-set registry keys through any node that responds.
//! Others compete for a lock and write under its fencing token. Faults are injected continuously: a
//! node is killed with SIGKILL and restarted, suspended and resumed, or, if network namespaces are
//! available, partitioned in one or both directions. Finally all faults are healed and the test
//! checks that:
//!
//! - each key's history is linearizable, both by search and by revision order;
//! - no acknowledged write is lost;
//! - no two lock holders ever ran at once, and no fencing token was granted twice;
//! - a write with a stale fencing token is rejected, by the registry and by an external store that
//!   tracks the newest token.
//!
//! The test runs for 180 s, or `QUORATE_HAMMER_SECONDS`: `cargo test -p quorate --test processes
//! hammer -- --ignored --nocapture`.

mod clients;
mod faults;
mod holders;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::process::TestNode;
use clients::{Clients, Recorder};
use faults::Faults;

/// Number of registry clients.
const CLIENTS: u64 = 5;
/// Number of processes that compete for the lock.
const HOLDERS: usize = 3;

#[test]
#[ignore = "it runs for minutes"]
fn histories_are_linearizable_under_faults() {
    let seconds = std::env::var("QUORATE_HAMMER_SECONDS").unwrap_or_else(|_| "180".to_owned());
    let seconds = seconds.parse().expect("QUORATE_HAMMER_SECONDS is a number of seconds");
    let seed = getrandom::u64().unwrap();
    let mut nodes: [TestNode; 3] = std::array::from_fn(|_| TestNode::new());
    let mut faults = Faults::new(seed);
    println!("seed {seed:#x}; {}", faults.about());
    for (n, node) in nodes.iter_mut().enumerate() {
        faults.start(n, node);
    }
    form_cluster(&nodes);
    let recorder = Recorder::default();
    let (clients, stop) = (Clients::new(&nodes, &recorder), AtomicBool::new(false));
    let holders = holders::Holders::new(&nodes);
    let until = Instant::now() + Duration::from_secs(seconds);
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            scope.spawn({
                let (clients, stop) = (&clients, &stop);
                move || clients.run(client, seed, stop)
            });
        }
        for holder in 0..HOLDERS {
            scope.spawn({
                let (holders, stop) = (&holders, &stop);
                move || holders.run(holder, stop)
            });
        }
        while Instant::now() < until {
            faults.one(&mut nodes);
        }
        Faults::heal(&nodes);
        wait_for_leader(&nodes);
        stop.store(true, Ordering::Relaxed);
    });
    clients.read_all();
    let history_report = recorder.check();
    let lock_report = holders.check();
    println!("{}; {history_report}; {lock_report}", faults.done());
}

/// Joins the three nodes into one mesh and one cluster.
fn form_cluster(nodes: &[TestNode; 3]) {
    let [first, others @ ..] = nodes;
    for other in others {
        first.admit(other);
    }
    first.run(&["cluster", "init"]).ok();
    for other in others {
        first.run(&["cluster", "add", &other.id]).ok();
    }
}

/// Waits until every node can serve a linearizable read, which shows that it reaches a leader.
fn wait_for_leader(nodes: &[TestNode; 3]) {
    for node in nodes {
        while node.run(&["reg", "list", "--limit", "1"]).code != 0 {}
    }
}
