//! A cluster of complete nodes on simulated sockets, under partitions and power failures.

use std::time::Duration;

use quorate_runtime_tokio::node::Node;
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, ClusterWatch, Error, Fence, Happened, MemberRole, Read, Refusal, Role,
    Target, WatchUpdate, WriteOptions,
};
use quorate_runtime_tokio::node::leadership::{Campaign, Loss};
use quorate_runtime_tokio::node::lifecycle::{Application, Result as HookResult, Timeouts};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::mesh::Mesh;

/// A timeout in simulated time that no operation here reaches.
const LONG: Duration = Duration::from_secs(60);

const TTL: Duration = Duration::from_secs(2);

const NAMES: [&str; 3] = ["a", "b", "c"];

fn cluster(node: &Node) -> Cluster {
    node.cluster().with_timeout(LONG)
}

/// Creates a mesh of three nodes that are all voters.
fn three(seed: u64) -> Mesh {
    let mut mesh = Mesh::new(seed, &NAMES);
    mesh.join_all();
    let nodes = mesh.nodes();
    mesh.script(async move {
        cluster(&nodes[0]).init().await?;
        for node in &nodes[1..] {
            cluster(&nodes[0]).add(node.id(), MemberRole::Voter).await?;
            let id = cluster(node).status().await?.cluster;
            assert!(id.is_some(), "who votes knows of it");
        }
        Ok(())
    });
    mesh
}

/// Waits for a leader and returns its index.
async fn leader(nodes: &[Node]) -> usize {
    loop {
        for (n, node) in nodes.iter().enumerate() {
            if cluster(node).status().await.is_ok_and(|status| status.role == Role::Leader) {
                return n;
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn under(fence: Fence) -> WriteOptions {
    WriteOptions { fence: Some(fence), ..WriteOptions::default() }
}

async fn next_value(watch: &mut ClusterWatch) -> (u64, String) {
    loop {
        match watch.next().await.expect("the node runs") {
            WatchUpdate::Changed { revision, changes } => {
                let [Happened::Put(item)] = &changes[..] else { panic!("{changes:?}") };
                return (revision, String::from_utf8_lossy(&item.value).into_owned());
            }
            WatchUpdate::Began { .. } => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_partitioned_holder_loses_its_lock_before_the_next_grant() {
    let mut mesh = three(1);
    let nodes = mesh.nodes();
    mesh.script(async move {
        let leads = leader(&nodes).await;
        let others = [(leads + 1) % 3, (leads + 2) % 3];
        let [old, new] = [leads, others[0]].map(|n| cluster(&nodes[n]));
        let campaign = || Campaign { ttl: TTL, ..Campaign::new("n") };
        let guard = old.campaign(campaign()).await?.wait_for_leadership(LONG).await.expect("A");
        let waiting = new.campaign(campaign()).await?;
        let mut watch = old.watch(Target::Key("k".into()), None).await?;
        let first = old.put("k", "old", under(guard.fence())).await?;

        for other in others {
            turmoil::partition(NAMES[leads], NAMES[other]);
        }
        let next = waiting.wait_for_leadership(LONG).await.expect("B");
        assert_eq!(guard.check(), Err(Loss::Expired), "it knew by itself, and first");
        assert!(next.token() > guard.token());
        let second = new.put("k", "new", under(next.fence())).await?;
        let hurried = old.clone().with_timeout(Duration::from_millis(500));
        let answer = hurried.put("k", "late", under(guard.fence())).await;
        let Err(ClusterError::Refused(Error::Unavailable(reach))) = answer else {
            panic!("{answer:?}")
        };
        assert_eq!((&reach.reachable[..], reach.unreachable.len()), (&[nodes[leads].id()][..], 2));

        for other in others {
            turmoil::repair(NAMES[leads], NAMES[other]);
        }
        let stale = old.put("k", "late", under(guard.fence())).await;
        let current = Some(next.token());
        assert_eq!(stale, Err(Error::Refused(Refusal::StaleToken { current }).into()));
        assert_eq!(next_value(&mut watch).await, (first.revision, "old".into()));
        assert_eq!(next_value(&mut watch).await, (second.revision, "new".into()));
        Ok(())
    });
}

/// A candidate calls `wait_for_leadership` only after its lease has expired.
#[test]
fn a_name_is_not_handed_out_with_a_lease_that_is_over() {
    let mut mesh = three(4);
    let nodes = mesh.nodes();
    mesh.script(async move {
        for heartbeat in [None, Some(LONG)] {
            let campaign = || Campaign { ttl: TTL, heartbeat, ..Campaign::new("n") };
            let late = cluster(&nodes[0]).campaign(campaign()).await?;
            assert!(late.is_held());
            let next = cluster(&nodes[1]).campaign(campaign()).await?;
            let next = next.wait_for_leadership(LONG).await?;
            let (give, take) = tokio::sync::oneshot::channel();
            let late = tokio::spawn(async move {
                let guard = late.wait_for_leadership(LONG).await?;
                give.send(guard.check()).expect("somebody waits");
                guard.release().await
            });
            tokio::time::sleep(2 * TTL).await;
            assert_eq!(next.check(), Ok(()), "the new holder must keep the lock");
            next.release().await?;
            assert_eq!(take.await?, Ok(()));
            late.await??;
            // The same without a competing candidate.
            let late = cluster(&nodes[2]).campaign(campaign()).await?;
            tokio::time::sleep(2 * TTL).await;
            let guard = late.wait_for_leadership(LONG).await?;
            assert_eq!(guard.check(), Ok(()));
            // Release explicitly: dropping releases asynchronously, which would race with the next
            // campaign.
            guard.release().await?;
        }
        Ok(())
    });
}

/// An application that reports activation and halts, and never finishes becoming passive.
struct Stubborn(mpsc::UnboundedSender<&'static str>);

impl Application for Stubborn {
    async fn became_active(&self, _: u64) -> HookResult {
        self.0.send("active").map_err(|error| error.to_string())
    }
    async fn became_passive(&self, _: u64) -> HookResult {
        std::future::pending().await
    }
    fn halt(&self, _: u64) {
        self.0.send("halted").expect("somebody listens");
    }
}

#[test]
fn a_partitioned_application_is_halted_before_another_activates() {
    let mut mesh = three(3);
    let nodes = mesh.nodes();
    mesh.script(async move {
        let leads = leader(&nodes).await;
        let alone = (leads + 1) % 3;
        let campaign = || Campaign { ttl: TTL, ..Campaign::new("app") };
        let (tell, mut told) = mpsc::unbounded_channel();
        let old = cluster(&nodes[alone]);
        let run = tokio::spawn(async move {
            let (application, stop) = (Stubborn(tell), CancellationToken::new());
            old.run(campaign(), Timeouts::default(), &application, stop).await
        });
        assert_eq!(told.recv().await, Some("active"));
        let waiting = cluster(&nodes[leads]).campaign(campaign()).await?;
        for other in [leads, (leads + 2) % 3] {
            turmoil::partition(NAMES[alone], NAMES[other]);
        }
        waiting.wait_for_leadership(LONG).await.expect("its turn");
        assert_eq!(told.try_recv(), Ok("halted"));
        run.abort();
        Ok(())
    });
}

#[test]
fn without_power_everywhere_nothing_acknowledged_is_lost() {
    let mut mesh = three(2);
    let nodes = mesh.nodes();
    let (tell, told) = std::sync::mpsc::channel();
    mesh.script(async move {
        let guard = cluster(&nodes[1]).lock("l", TTL, LONG).await?;
        let mut last = 0;
        for n in 0..20 {
            let at = &nodes[n % nodes.len()];
            last = cluster(at)
                .put(format!("k{n}"), n.to_string(), WriteOptions::default())
                .await?
                .revision;
        }
        tell.send((guard.token(), last))?;
        Ok(())
    });
    let (token, last) = told.recv().expect("the script ended well");
    for round in 0..2 {
        NAMES.into_iter().for_each(|name| mesh.crash(name));
        NAMES.into_iter().for_each(|name| mesh.bounce(name));
        let nodes = mesh.nodes();
        mesh.script(async move {
            for n in 0..20 {
                let at = cluster(&nodes[(n + round) % nodes.len()]);
                let (revision, item) = at.get(format!("k{n}"), Read::Linearizable).await?;
                assert!(revision >= last, "{revision} after {last}");
                assert_eq!(item.map(|item| item.value), Some(n.to_string().into()));
            }
            let guard = cluster(&nodes[0]).lock("l", TTL, LONG).await?;
            assert!(guard.token() > token, "{} after {token}", guard.token());
            for node in &nodes {
                let epoch = cluster(node).status().await?.ballot.number;
                assert!(epoch > 1, "a new leader, and a new epoch");
            }
            Ok(())
        });
    }
}
