//! `quorate demo`: a narrated run of three local nodes that are partitioned, diverge and converge
//! again.

use std::io::Write;
use std::time::{Duration, Instant};

use quorate_platform::sys;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::data_dir::DataDir;
use quorate_runtime_tokio::node::read::Item;
use quorate_runtime_tokio::node::{NodeError, Options, RunningNode};
use serde_json::json;

use quorate_control::failures::{data_dir_failure, node_failure};
use quorate_control::protocol::Failure;

/// Timeout for each step of the demo.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which the demo polls for a step's completion.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const NAMES: [&str; 3] = ["Ada", "Ben", "Cai"];

/// The demo's three nodes and their temporary directory.
struct Mesh {
    nodes: Vec<Node>,
    running: Vec<RunningNode>,
    story: Narrator,
    _home: tempfile::TempDir,
}

/// Prints the demo's steps, as text or as one JSON document each.
#[derive(Clone, Copy)]
struct Narrator {
    json: bool,
}

impl Narrator {
    fn step(self, step: &str, words: &str) {
        self.show(json!({ "step": step }), words);
    }

    fn show(self, document: serde_json::Value, words: &str) {
        let line = if self.json { document.to_string() } else { words.to_owned() };
        // Ignore a closed stdout, and finish the demo.
        let _ = writeln!(sys::stdout(), "{line}");
    }
}

pub(super) async fn run(json: bool) -> Result<(), Failure> {
    let story = Narrator { json };
    story.step(
        "start",
        "Three nodes start on this machine, each with its own key, disk and port.\n",
    );
    let mesh = Mesh::start(story).await.map_err(start_failure)?;
    let result = mesh.run_steps().await.map_err(node_failure);
    for running in mesh.running {
        let stopped = running.stop().await;
        stopped.map_err(|error| node_failure(NodeError::Host(error)))?;
    }
    if result? { Ok(()) } else { Err(Failure::failed("the nodes did not converge in time")) }
}

/// The reason why the demo's nodes failed to start.
enum StartError {
    Home(std::io::Error),
    Data(quorate_runtime_tokio::node::data_dir::DataDirError),
    Node(NodeError),
}

fn start_failure(error: StartError) -> Failure {
    match error {
        StartError::Home(error) => {
            Failure::storage(format!("cannot create a temporary directory: {error}"))
        }
        StartError::Data(error) => data_dir_failure(&error),
        StartError::Node(error) => node_failure(error),
    }
}

impl Mesh {
    async fn start(story: Narrator) -> Result<Mesh, StartError> {
        let home = tempfile::tempdir().map_err(StartError::Home)?;
        let (mut nodes, mut running) = (Vec::new(), Vec::new());
        for name in NAMES {
            let data = DataDir::open(&home.path().join(name), true).map_err(StartError::Data)?;
            let started = Node::start(data, Options::listening("127.0.0.1:0")).await;
            let (node, task) = started.map_err(StartError::Node)?;
            let address = node.address().unwrap_or("-");
            story.show(
                json!({ "started": name, "node": node.id().to_string(), "address": address }),
                &format!("  {name}  {}  {address}", node.id().short()),
            );
            nodes.push(node);
            running.push(task);
        }
        Ok(Mesh { nodes, running, story, _home: home })
    }

    /// Runs the demo's steps. Returns `false` if one timed out.
    async fn run_steps(&self) -> Result<bool, NodeError> {
        let [ada, ben, cai] = &self.nodes[..] else { return Ok(false) };
        let story = self.story;
        story.step("join", "\nAda invites Ben and Cai, and they join with their tickets.");
        for other in [ben, cai] {
            let ticket = ada.invite(other.id()).await?;
            other.join(ticket).await?;
        }
        if !self.linked(2).await? {
            return Ok(false);
        }
        story.step("write", "\nAda writes, and the writes replicate to the others:");
        ada.put(b"colour", b"green").await?;
        ada.add(b"visits", 1).await?;
        if !self.converged().await? {
            return Ok(false);
        }
        self.show(&["colour", "visits"]).await?;

        story.step("cut", "\nThe network is partitioned: no node can reach another.");
        self.partition(true).await?;
        if !self.linked(0).await? {
            return Ok(false);
        }
        story.step("diverge", "Every node stays writable. All three write the same keys:");
        cai.delete(b"colour").await?;
        ada.put(b"colour", b"red").await?;
        ben.put(b"colour", b"blue").await?;
        for (node, visits) in [(ada, 1), (ben, 10), (cai, 100)] {
            node.add(b"visits", visits).await?;
        }
        ben.set_add(b"guests", b"Dana").await?;
        cai.set_add(b"guests", b"Eli").await?;
        self.show(&["colour", "visits", "guests"]).await?;

        story.step("heal", "\nThe partition heals.");
        let healing = Instant::now();
        self.partition(false).await?;
        if !self.converged().await? {
            return Ok(false);
        }
        let healed_ms = healing.elapsed().as_millis() as u64;
        story.show(
            json!({ "step": "converged", "healed_ms": healed_ms }),
            &format!("After {healed_ms} ms all three have converged:"),
        );
        self.show(&["colour", "visits", "guests"]).await?;
        story.step(
            "settle",
            "\nThe counter includes every addition, and the set has both guests. `colour` was \
             concurrently\nwritten by two nodes and deleted by one: all pick the same winner and \
             flag the conflict.\nCai resolves it with a new write:",
        );
        cai.put(b"colour", b"violet").await?;
        if !self.converged().await? {
            return Ok(false);
        }
        self.show(&["colour"]).await?;
        story.step("compare", "\nThe digest of each store:");
        for (name, node) in NAMES.iter().zip(&self.nodes) {
            let digest = node.digest().await?.map(|digest| digest.to_string());
            let digest = digest.unwrap_or_default();
            story.show(json!({ "node": name, "digest": digest }), &format!("  {name}  {digest}"));
        }
        story.step(
            "end",
            "\nThe digests are equal. The demo's data is deleted on exit; `quorate up` starts a permanent node.",
        );
        Ok(true)
    }

    /// Blocks or unblocks all connections between the nodes.
    async fn partition(&self, cut: bool) -> Result<(), NodeError> {
        for node in &self.nodes {
            for other in self.nodes.iter().filter(|other| other.id() != node.id()) {
                node.block(other.id(), cut).await?;
            }
        }
        Ok(())
    }

    /// Waits until every node has exactly `peers` open connections. Returns `false` on timeout.
    async fn linked(&self, peers: usize) -> Result<bool, NodeError> {
        let until = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < until {
            let mut fits = true;
            for node in &self.nodes {
                let open = node.peers().await?.0.iter().filter(|peer| peer.open).count();
                fits &= open == peers;
            }
            if fits {
                return Ok(true);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }

    /// Waits until all digests are equal. Returns `false` on timeout.
    async fn converged(&self) -> Result<bool, NodeError> {
        let until = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < until {
            let mut digests = Vec::new();
            for node in &self.nodes {
                digests.push(node.digest().await?);
            }
            if digests.windows(2).all(|pair| pair[0] == pair[1]) {
                return Ok(true);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }

    async fn show(&self, keys: &[&str]) -> Result<(), NodeError> {
        for (name, node) in NAMES.iter().zip(&self.nodes) {
            let (mut line, mut holds) = (String::new(), serde_json::Map::new());
            for key in keys {
                let item = node.get(key.as_bytes()).await?;
                let document = item.as_ref().map(
                    |item| json!({ "value": item.value.to_string(), "conflict": item.conflict }),
                );
                holds.insert((*key).to_owned(), document.unwrap_or_default());
                let found = match item {
                    None => "-".into(),
                    Some(Item { value, conflict: false, .. }) => value.to_string(),
                    Some(Item { value, .. }) => format!("{value} (conflict)"),
                };
                line.push_str(&format!("{key} = {found:<20}"));
            }
            let words = format!("  {name}  {}", line.trim_end());
            self.story.show(json!({ "node": name, "holds": holds }), &words);
        }
        Ok(())
    }
}
