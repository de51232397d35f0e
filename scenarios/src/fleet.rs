//! A network that rolls out releases, as a [`System`] for the simulator: maintainers that sign
//! votes, well-behaved and faulty transports, and nodes that count votes, run releases and report.
//!
//! The system knows what maintainers really signed, and what ran where with what result. It checks
//! these properties at every step:
//!
//! - No action runs twice on a node, whenever it crashes, unless the node was stopped during the
//!   action or an operator retries it.
//! - A node that was away runs only the newest release.
//! - No release runs without a certificate: a quorum of authentic votes for exactly that proposal.
//! - No release runs below the anti-rollback version, with an artifact other than the signed one,
//!   after its deadline, or with an artifact that has failed on that node.
//! - No more nodes of a cluster run releases at once than the policy allows, and no wave starts
//!   before the earlier ones have succeeded.
//! - No release starts while rollouts are paused.
//! - A node's reports match what happened.
//!
//! `reference.rs` checks each step of each node against that node's inputs.
//!
//! At the end every node counts the maintainers' latest votes, the expected releases have run, and
//! a restart would change nothing.

pub(crate) mod approvals;
mod checkpoint;
mod coverage;
pub(crate) mod everything;
mod keys;
mod odd;
mod pairs;
pub(crate) mod plans;
mod process;
mod properties;
mod reference;
mod runs;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use quorate_core::identity::Identity;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::quorum::nostr::{self, PublicKey};
use quorate_core::quorum::report::Publication;
use quorate_core::quorum::signal::{
    Action, Artifact, Genesis, Proposal, ProposalId, Signal, Version,
};
use quorate_core::quorum::waves::{Cluster, Policy, order};
use quorate_core::quorum::{
    Command, Config, Event, MAX_AHEAD_S, Maintainers, Quorum, Refusal, Succession,
};
use quorate_sim::{HostCx, Loss, SimTime, System, View};
use serde::{Deserialize, Serialize};

use crate::limits::{version, version_if_any};
use crate::memo::{check_what_was_signed, remembered, remembered_identity};
use keys::MaintainerKey;
use process::claims;
pub use process::{
    FleetCommand, FleetProcess, FleetRecord, Transport, TransportBehaviour, TransportMessage,
};
use reference::{RolloutChecker, counts, newest};

/// The name of the nodes' network.
const NETWORK: &str = "fleet";
/// The wall-clock time at the start of a run, in seconds.
const START_S: u64 = quorate_sim::clock::WALL_START_US / 1_000_000;
/// The initial number of maintainers. `QUORUM` is the default signature quorum.
pub(crate) const MAINTAINERS: u8 = 5;
const QUORUM: u32 = 3;

/// A compact description of a proposal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Release {
    /// The target version.
    #[serde(deserialize_with = "version")]
    pub version: String,
    /// The byte that is repeated to form the artifact's hash.
    pub hash: u8,
    /// Whether the proposal is for a different network.
    pub elsewhere: bool,
    /// The version that the proposal rolls back.
    #[serde(deserialize_with = "version_if_any")]
    pub rollback_of: Option<String>,
    /// For a reboot, the deadline in seconds from the start of the run.
    pub required_by_s: Option<u64>,
}

impl Release {
    /// Creates an upgrade.
    #[must_use]
    pub fn new(version: &str, hash: u8) -> Release {
        let version = version.to_owned();
        Release { version, hash, elsewhere: false, rollback_of: None, required_by_s: None }
    }

    pub(crate) fn proposal(&self) -> Proposal {
        let version = |text: &String| {
            Version::parse(text).expect("a scenario's version should be a valid semantic version")
        };
        let genesis = |at: u64| Genesis {
            url: "https://genesis.example/".to_owned(),
            required_by: START_S.saturating_add(at),
        };
        let action = self.required_by_s.map_or(Action::Upgrade, |_| Action::Reboot);
        Proposal {
            action,
            network: if self.elsewhere { "elsewhere" } else { NETWORK }.to_owned(),
            version: version(&self.version),
            artifact: Artifact([self.hash; 32]),
            genesis: self.required_by_s.map(genesis),
            rollback_of: self.rollback_of.as_ref().map(version),
        }
    }
}

/// An operation of the rollout scenarios.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FleetOp {
    /// A maintainer signs a vote and sends it to this transport.
    Sign {
        /// The maintainer's number. Numbers from `MAINTAINERS` on are the successors.
        maintainer: u8,
        /// The release voted for.
        what: Release,
        /// The vote's timestamp, in seconds from the start of the run.
        at_s: i64,
        /// The vote's lifetime in seconds, if it differs from the network's.
        lasts_s: Option<u32>,
    },
    /// Forged success reports for all nodes are sent to this transport.
    Claim(Release),
    /// This node receives a maintainer succession signed by these maintainers.
    Succeed(Vec<u8>),
    /// This node's operator pauses (`true`) or resumes rollouts.
    Hold(bool),
    /// A maintainer votes, at this transport, to roll back to node 0's rollback target.
    TakeBack {
        /// The maintainer's number.
        maintainer: u8,
        /// The vote's timestamp, in seconds from the start of the run.
        at_s: i64,
    },
    /// Sets the outcome of this artifact on all nodes from now on.
    Fate(u8, RunOutcome),
    /// This node's operator retries a release.
    Retry(Release),
    /// This node's operator marks another node as away (`true`) or back.
    Away(usize, bool),
    /// This node receives input that it must refuse for this reason.
    Odd(#[serde(with = "odd::in_words")] Refusal),
    /// This node's host reports that a transport has more to backfill.
    Listen,
    /// All votes signed so far are sent to this transport again.
    Again,
}

/// The outcome of running an artifact.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RunOutcome {
    /// The run succeeds.
    Runs,
    /// The run fails.
    Fails,
    /// The run times out.
    TimesOut,
    /// The run cannot be started.
    CannotBegin,
    /// The artifact cannot be fetched.
    IsNotThere,
    /// The run stops its own node.
    StopsItsNode,
}

/// The expected result of a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expect {
    /// The release has succeeded on every node that fetched the right artifact.
    Runs(Release),
    /// Every node has finished the release, with any outcome.
    Through(Release),
    /// Nothing has run anywhere.
    Nothing,
    /// Some nodes have run the release, and the rest have halted the rollout.
    Halts(Release),
    /// Some nodes have run the release, and the rest report a stalled rollout.
    StandsStill(Release),
    /// Only the general properties are checked.
    Anything,
}

/// The nodes and transports under test.
#[derive(Clone, Debug)]
pub struct Fleet {
    /// The number of nodes. Transports are numbered after them.
    pub nodes: usize,
    /// The behaviour of each transport.
    pub carriers: Vec<TransportBehaviour>,
    /// The number of clusters.
    pub clusters: usize,
    /// The rollout policy.
    pub policy: Policy,
    /// The lifetime of a vote, in seconds.
    pub lifetime_s: u64,
    /// Nodes that fetch an artifact with the wrong hash.
    pub tampered: BTreeSet<usize>,
    /// The outcome of each artifact. Unlisted ones succeed.
    pub fates: BTreeMap<u8, RunOutcome>,
    /// The signature quorum.
    pub quorum: u32,
    /// The manually installed version and its artifact.
    pub installed: Option<(String, u8)>,
    /// Seconds without a new vote after which the network counts as frozen.
    pub frozen_after_s: u64,
    /// Maximum time to fetch an artifact, in microseconds.
    pub fetch_us: u64,
    /// For each artifact, the number of runs that are interrupted on each node.
    pub interrupted: BTreeMap<u8, u32>,
    /// Nodes that were away throughout, and must run only the expected release.
    pub latecomers: BTreeSet<usize>,
    /// How many times operators resume a halted rollout.
    pub resumed: usize,
    /// The expected result.
    pub expect: Expect,
    /// Whether to test, at the end, that a node writes a checkpoint after enough records.
    pub lives_long: bool,
    /// Releases that must never run.
    pub never: Vec<Release>,
    /// The period in which operators have paused every node.
    pub paused: Range<SimTime>,
    signed: Vec<nostr::Event>,
    heirs: bool,
    /// Nodes that any operator has marked as away.
    away: BTreeSet<usize>,
    ran: SortedSet<(usize, Proposal)>,
    /// The end time of each successful run, including runs that will succeed unless their node
    /// crashes.
    good_ends: SortedMap<(usize, ProposalId), SimTime>,
    went_well: SortedSet<(usize, ProposalId)>,
    running: SortedMap<usize, ProposalId>,
    /// The proposals for which each node has seen a quorum.
    heard: SortedSet<(usize, ProposalId)>,
    backs: SortedMap<usize, SimTime>,
    floors: SortedMap<usize, Version>,
    fetched: SortedMap<usize, Artifact>,
    failed: SortedSet<(usize, Artifact)>,
    halted: BTreeSet<usize>,
    stalled: BTreeSet<usize>,
    /// How many times each proposal was interrupted on each node.
    interruptions: SortedMap<(usize, ProposalId), u32>,
    /// The runs that may be repeated.
    again: SortedSet<(usize, ProposalId)>,
    /// The runs that an operator has retried.
    retried: SortedSet<(usize, ProposalId)>,
}

pub(crate) fn maintainer(n: u8) -> MaintainerKey {
    MaintainerKey::of(n + 1)
}

fn keys(from: u8, to: u8) -> Vec<PublicKey> {
    (from..to).map(|n| maintainer(n).public()).collect()
}

fn maintainers(quorum: u32) -> Maintainers {
    Maintainers::new(keys(0, MAINTAINERS), quorum)
        .expect("the quorum should be valid for five maintainers")
}

/// Returns the successor set: two of the old maintainers and three new ones.
fn heirs(quorum: u32) -> Maintainers {
    maintainers(quorum)
        .next(keys(3, 8), QUORUM)
        .expect("three of five maintainers should be a valid set")
}

impl Fleet {
    /// Creates `nodes` nodes in two clusters, with the given transports.
    #[must_use]
    pub fn new(nodes: usize, carriers: &[TransportBehaviour]) -> Fleet {
        Fleet {
            nodes,
            carriers: carriers.to_vec(),
            clusters: 2,
            policy: Policy { failures_max: 100, enough_percent: 100, ..Policy::default() },
            lifetime_s: 30 * 86_400,
            tampered: BTreeSet::new(),
            fates: BTreeMap::new(),
            quorum: QUORUM,
            installed: None,
            frozen_after_s: 86_400,
            fetch_us: 500_000,
            interrupted: BTreeMap::new(),
            latecomers: BTreeSet::new(),
            resumed: 0,
            expect: Expect::Anything,
            never: Vec::new(),
            lives_long: false,
            paused: SimTime::ZERO..SimTime::ZERO,
            signed: Vec::new(),
            heirs: false,
            away: BTreeSet::new(),
            ran: SortedSet::new(),
            good_ends: SortedMap::new(),
            went_well: SortedSet::new(),
            running: SortedMap::new(),
            heard: SortedSet::new(),
            backs: SortedMap::new(),
            floors: SortedMap::new(),
            fetched: SortedMap::new(),
            failed: SortedSet::new(),
            halted: BTreeSet::new(),
            stalled: BTreeSet::new(),
            interruptions: SortedMap::new(),
            again: SortedSet::new(),
            retried: SortedSet::new(),
        }
    }

    /// Returns the indexes of the transports.
    pub fn carriers(&self) -> impl Iterator<Item = usize> + use<> {
        self.nodes..self.nodes + self.carriers.len()
    }

    /// Returns the node that is last in the rollout order of `release`.
    pub(crate) fn last(&self, release: &Release) -> usize {
        let clusters = self.clusters();
        let last = order(clusters.keys(), &release.proposal().id()).pop();
        let is_last = |node: &usize| Some(Self::identity(*node).id()) == last;
        (0..self.nodes).find(is_last).expect("a fleet should have at least one node")
    }

    fn identity(node: usize) -> Identity {
        remembered_identity([node as u8 + 1; 32])
    }

    fn clusters(&self) -> BTreeMap<NodeId, Cluster> {
        let cluster = |node: usize| (node % self.clusters) as Cluster;
        (0..self.nodes).map(|node| (Self::identity(node).id(), cluster(node))).collect()
    }

    /// Returns a node's configuration.
    fn config(&self, node: usize) -> Config {
        let installed = self.installed.as_ref().map(|(version, hash)| {
            let version = Version::parse(version)
                .expect("a scenario's version should be a valid semantic version");
            (version, Artifact([*hash; 32]))
        });
        Config {
            identity: Self::identity(node),
            network: NETWORK.to_owned(),
            maintainers: maintainers(self.quorum),
            nodes: self.clusters(),
            policy: self.policy.clone(),
            installed,
            lifetime_s: self.lifetime_s,
            frozen_after_s: self.frozen_after_s,
            // Every run and revert takes less than half of this time.
            timeout_us: 10_000_000,
            verify: remembered,
            verify_maintainer: keys::verify,
        }
    }

    fn sign(&mut self, who: u8, what: &Release, at_s: i64, lasts_s: Option<u32>) -> nostr::Event {
        let at = START_S.saturating_add_signed(at_s);
        let until = lasts_s.map(|lasts_s| at.saturating_add(u64::from(lasts_s)));
        let event = maintainer(who).sign(Signal::draft(&what.proposal(), at, until));
        let read = Signal::parse(&event).map(|it| it.expires_at);
        assert!(
            read.is_err() || read == Ok(until),
            "a vote must expire at {until:?}, not {read:?}"
        );
        if !self.signed.contains(&event) {
            self.signed.push(event.clone());
        }
        event
    }

    /// Returns each maintainer's latest vote, if it is still valid.
    fn last_votes(&self, now: SimTime) -> SortedMap<PublicKey, nostr::EventId> {
        let current = if self.heirs { heirs(self.quorum) } else { maintainers(self.quorum) };
        let now_s = START_S + now.0 / 1_000_000;
        let signals = self.signed.iter().filter_map(|event| Signal::parse(event).ok());
        let signals: Vec<Signal> = signals
            .filter(|signal| {
                let early = signal.created_at > now_s + MAX_AHEAD_S;
                current.keys().contains(&signal.author)
                    && signal.proposal.network == NETWORK
                    && !early
            })
            .collect();
        let last = newest(&signals).into_iter();
        last.filter(|(_, signal)| counts(signal, now_s, self.lifetime_s))
            .map(|(author, signal)| (author, signal.event))
            .collect()
    }
}

impl System for Fleet {
    type Machine = FleetProcess;
    type Op = FleetOp;

    /// Reports must be counted in time, which takes one round per batch.
    const FIXED_LIMITS: &[&str] = &["BATCH"];

    fn nodes(&self) -> usize {
        self.nodes + self.carriers.len()
    }

    fn id(&self, node: usize) -> NodeId {
        Self::identity(node).id()
    }

    fn boot(&self, node: usize) -> FleetProcess {
        let stranger = MaintainerKey::of(200 + node as u8);
        if let Some(manners) = node.checked_sub(self.nodes) {
            return FleetProcess::carrier(self.carriers[manners], stranger);
        }
        let identities = (0..self.nodes).map(Self::identity);
        let identities = identities.map(|identity| (identity.id(), identity)).collect();
        let config = self.config(node);
        let seen = RolloutChecker::new(config.clone(), Arc::new(identities));
        let carriers = self.carriers().map(|carrier| self.id(carrier)).collect();
        let store = self.carriers.iter().position(|manners| *manners == TransportBehaviour::Store);
        let store = store.map(|carrier| self.id(self.nodes + carrier));
        FleetProcess::node((Quorum::new(config), seen), carriers, store, stranger)
    }

    fn op(&mut self, node: usize, act: FleetOp, cx: &mut HostCx<'_, Self>) {
        cx.mark(coverage::done(&act));
        match act {
            FleetOp::Sign { maintainer, what, at_s, lasts_s } => {
                let event = self.sign(maintainer, &what, at_s, lasts_s);
                cx.command(FleetCommand::Put(event.to_json().into()));
            }
            FleetOp::Claim(release) => {
                let nodes: Vec<NodeId> = self.clusters().into_keys().collect();
                for text in claims(&release.proposal(), &nodes, START_S) {
                    cx.command(FleetCommand::Put(text));
                }
            }
            FleetOp::Succeed(signers) => {
                let (next, by) = (heirs(self.quorum), &signers);
                let sign = |n: &u8| maintainer(*n).sign(next.draft(NETWORK, START_S));
                let signatures = by.iter().map(sign).collect();
                let enough = |set: &Maintainers| {
                    set.is_quorum(&by.iter().map(|n| maintainer(*n).public()).collect())
                };
                self.heirs |= enough(&maintainers(self.quorum)) && enough(&next);
                cx.command(FleetCommand::Node(Command::Succeed(Succession { next, signatures })));
            }
            FleetOp::Hold(hold) => {
                let command = if hold { Command::Hold } else { Command::Resume };
                cx.command(FleetCommand::Node(command));
            }
            FleetOp::TakeBack { maintainer, at_s } => {
                if let Some(what) = rollback(&cx.view()) {
                    let event = self.sign(maintainer, &what, at_s, None);
                    cx.command(FleetCommand::Put(event.to_json().into()));
                }
            }
            FleetOp::Fate(hash, fate) => drop(self.fates.insert(hash, fate)),
            FleetOp::Retry(release) => self.retry(node, &release.proposal(), cx),
            FleetOp::Away(other, away) => {
                self.away.insert(other);
                let node = Self::identity(other).id();
                cx.command(FleetCommand::Node(Command::Away { node, away }));
            }
            FleetOp::Listen => drop(cx.command(FleetCommand::Node(Command::Listen))),
            FleetOp::Odd(why) => {
                let now = cx.view().wall(node).0 / 1_000;
                for command in odd::odd(self, node, why, now) {
                    cx.command(FleetCommand::Odd(why, command));
                }
            }
            FleetOp::Again => {
                for event in &self.signed {
                    cx.command(FleetCommand::Put(event.to_json().into()));
                }
            }
        }
    }

    fn event(&mut self, node: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        match event {
            Event::Quorum(proposal, _) => {
                self.heard.insert((node, proposal.id()));
                cx.mark("quorum");
            }
            Event::Conflict(..) => cx.mark("conflict"),
            Event::Fetch(proposal) => self.fetch(node, &proposal, cx),
            Event::Run { proposal, certificate, .. } => self.run(node, &proposal, &certificate, cx),
            Event::PutBack { proposal, .. } => {
                let us = 100_000 + cx.rng().below(1_000_000);
                self.backs.insert(node, cx.now().after_us(us));
                cx.command_after(us, FleetCommand::Node(Command::IsBack(proposal)));
            }
            Event::Publish(Publication { signed, .. }) => {
                self.published(node, signed.report.proposal, &signed.report.status, cx);
            }
            Event::Ended(id, outcome) => self.ended(node, id, &outcome, cx),
            Event::Halted(_) => {
                self.halted.insert(node);
                cx.mark("halted");
            }
            Event::StandsStill(_) => {
                self.stalled.insert(node);
                cx.mark("stalled");
            }
            Event::Frozen(_) => cx.mark("frozen"),
            Event::Succeeded(succession) => {
                cx.mark("maintainers changed");
                if !self.heirs {
                    cx.fail(format!(
                        "a succession must be signed by quorums of the old and the new \
                         maintainers: accepted {succession:?} without them"
                    ));
                }
            }
        }
    }

    fn crashed(&mut self, node: usize, loss: Loss, cx: &mut HostCx<'_, Self>) {
        if loss.torn.is_some() {
            cx.mark("torn tail cut");
        }
        self.good_ends.retain(|(on, _), at| *on != node || *at <= cx.now());
        let unfinished = self.backs.get(&node).is_some_and(|until| *until > cx.now());
        if unfinished {
            self.backs.insert(node, SimTime(u64::MAX));
        }
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        state::state(node, view)
    }

    fn mentions(&self, act: &FleetOp) -> Vec<usize> {
        match act {
            FleetOp::Away(node, _) => vec![*node],
            _ => Vec::new(),
        }
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(seen) = view.machine(node).and_then(FleetProcess::seen) else { return Ok(()) };
        seen.marks().iter().for_each(|mark| view.mark(mark));
        seen.verdict().map_err(|why| format!("node {node}: {why}"))
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let last = self.last_votes(view.now());
        for node in 0..self.nodes {
            let Some(quorum) = view.machine(node).and_then(FleetProcess::quorum) else {
                return Err(format!("every node must be running at the end: node {node} is down"));
            };
            let now_s = START_S + view.now().0 / 1_000_000;
            let votes = quorum.kept().tally().votes().iter();
            let votes = votes.filter(|(_, vote)| counts(&vote.signal, now_s, self.lifetime_s));
            let votes: SortedMap<PublicKey, nostr::EventId> =
                votes.map(|(author, vote)| (*author, vote.signal.event)).collect();
            if votes != last {
                return Err(format!(
                    "every node must count the maintainers' latest votes: expected {last:?}, \
                     found {votes:?} on node {node}"
                ));
            }
            self.check_expectation(node, quorum)?;
        }
        if self.expect == Expect::Anything { Self::is_at_rest(view) } else { Ok(()) }
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        check_what_was_signed();
        (0..self.nodes).try_for_each(|node| self.check_restart(node, view))?;
        if self.lives_long {
            self.checkpoints(0, view)?;
        }
        let ran = self.ran.iter().filter(|(_, proposal)| match &self.expect {
            Expect::Halts(release) => release.proposal() == *proposal,
            _ => false,
        });
        // Nodes that are already running may learn too late that the failure limit has been
        // reached.
        let most =
            self.policy.failures_max as usize + self.clusters * self.policy.at_a_time as usize;
        let (count, most) = (ran.count(), most * (1 + self.resumed));
        if count > most {
            return Err(format!(
                "a failing release must halt the rollout: expected at most {most} nodes to run it, found {count}"
            ));
        }
        Ok(())
    }
}

/// Returns the release that rolls back node 0's latest release.
fn rollback(view: &View<'_, Fleet>) -> Option<Release> {
    let quorum = view.machine(0).and_then(FleetProcess::quorum)?;
    let (version, artifact) = quorum.falls_back_to()?;
    let rollback_of = quorum.kept().floor().version().map(ToString::to_string);
    Some(Release { rollback_of, ..Release::new(&version.to_string(), artifact.0[0]) })
}
