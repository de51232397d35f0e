//! Rollouts: a node runs a release once enough maintainers have signed exactly the same one.
//!
//! **Overview.** Each node counts votes independently. Maintainers publish signed votes (called
//! *signals* in the code), and the newest from each maintainer counts. When enough votes name the
//! same proposal (action, network, version, artifact hash and, for a reboot, genesis and deadline),
//! they form a *certificate* that can be verified offline. The node then waits for its wave,
//! fetches the artifact and verifies its hash, records that it is about to act, runs the action
//! once, and reports the result.
//!
//! **Transports are untrusted.** A vote is a Nostr event, whether it arrives through a Nostr relay
//! or as a store entry ([`nostr`]). A report is signed with the node's own key, whatever its
//! envelope ([`report`]). A transport that withholds, repeats, reorders, forges or drops messages
//! can only delay this node. The node itself decides which vote replaces which ([`tally`]), and
//! rejects those that are too old, too far in the future, for another network or from an unknown
//! key ([`Refusal`]).
//!
//! **Prior work.** The design follows Samuel, Mathewson, Cappos and Dingledine, *Survivable Key
//! Compromise in Software Update Systems* (2010), which became TUF: key thresholds, versions that
//! only increase ([`anti_rollback`]), signatures that expire, and a client that notices when it receives
//! nothing new (a *frozen* network). A change of the root keys is signed by both the old and the
//! new set ([`maintainers`]). Unlike TUF, there is no repository and no timestamp role, only the
//! maintainers' votes. A network therefore counts as frozen when its newest vote is old, and
//! maintainers sign again periodically.
//!
//! **At most once.** [`Record::Begun`] is durable before the host receives [`Event::Run`]. A node
//! that starts and finds such a record without an outcome cannot know how far the action got. It
//! reports "unknown" and does not retry, since a second run may be worse than none. Any failure is
//! final on this node until its operator requests a retry ([`Command::Retry`]). The only exception
//! is a run that was interrupted by a node shutdown, which implies nothing about the release: it is
//! rolled back and run again.
//!
//! **Edge cases.** Two hashes for one version are two proposals. If both have a quorum, which a low
//! threshold allows, neither runs. A quorum that dissolves before this node's wave, because votes
//! expired or changed, starts nothing. After a failed run the previous artifact is restored, and
//! the failed hash is not run again under another name. While an action runs, newer proposals wait.
//!
//! [`waves`] explains the order in which nodes run, and `start_conditions.rs` what a node does when a release
//! arrives during the previous rollout. The `backfill` module explains how a node that was down first
//! backfills from all transports, and `history.rs` what a rollback returns to.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// All nodes must compute bit-identical results, so decisions use integer arithmetic only.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};

pub mod anti_rollback;
mod backfill;
pub mod certificate;
mod config;
mod deferred_verification;
mod failures;
mod hex;
mod history;
pub mod maintainers;
mod message;
pub mod nostr;
mod outcome;
pub mod persistent_state;
pub mod planted;
mod refusal;
#[doc(hidden)]
pub mod relay_view;
pub mod report;
mod reports;
mod running;
pub mod signal;
mod start_conditions;
pub mod tally;
#[cfg(test)]
mod tests;
pub mod waves;

pub use anti_rollback::Floor;
use backfill::Backfill;
pub use backfill::{LISTEN_MOST_US, LISTEN_US};
pub use certificate::Certificate;
pub use config::Config;
use deferred_verification::Burst;
pub use maintainers::{Maintainers, Succession};
pub use message::{Command, Event, RunError};
pub use outcome::{MAX_INTERRUPTIONS, Outcome};
pub use persistent_state::{PersistentState, Record};
pub use refusal::{Refusal, Refusals};
use report::{Report, SignedReport};
pub use reports::MAX_PAGE;
use reports::Reports;
use signal::{Proposal, ProposalId, Signal};
use start_conditions::StartDecision;
use tally::TallyResult;
use waves::Waves;

/// Maximum time by which a vote may be ahead of this node's clock, in seconds. A later vote is
/// rejected, and transports deliver it again.
pub const MAX_AHEAD_S: u64 = 15 * 60;
/// Number of most recent rollouts whose reports are retained.
pub const MAX_ROLLOUTS: usize = 4;
/// Interval at which votes are recounted, in microseconds, because they expire without any input.
pub const COUNT_EVERY_US: u64 = 30_000_000;
/// How long relevant reports, or a burst of votes, are collected before they are verified as a
/// batch, in microseconds.
const BATCH_DELAY_US: u64 = 50_000;
/// Number of records after which a checkpoint record is written.
const CHECKPOINT_EVERY: u32 = 4_096;
quorate_machine::limit!(CHECKPOINT_EVERY: u32, 4..=64);

/// The stage of the rollout on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The node is idle or waiting for its wave.
    Waiting,
    /// The host is fetching this proposal's artifact.
    Fetching(ProposalId),
    /// This proposal's artifact has been fetched and verified.
    Fetched(ProposalId),
    /// The host is running this proposal's action.
    Running(ProposalId),
    /// The host is restoring the artifact that ran before this proposal.
    PuttingBack(ProposalId),
}

/// Counts votes and decides what runs on one node.
#[derive(Clone, Debug)]
pub struct Quorum {
    config: Arc<Config>,
    kept: Arc<PersistentState>,
    stage: Stage,
    /// The result of the last vote count, among the proposals that this node may run.
    standing: TallyResult,
    rollouts: Vec<(ProposalId, Reports)>,
    burst: Burst,
    refusals: Refusals,
    /// See [`Quorum::quorum_checks`].
    quorum_checks: u64,
    frozen: bool,
    /// The rollout whose earlier waves are healthy, and since when.
    healthy_since: Option<(ProposalId, Time)>,
    /// The last proposal to reach a quorum on this node, and when it did: see `start_conditions.rs`.
    quorate_since: Option<(ProposalId, Time)>,
    /// The backfill from the transports, while it is in progress.
    backfill: Option<Backfill>,
    /// The rollout that has been reported as stalled.
    stalled: Option<ProposalId>,
    count_at: Option<Time>,
    verify_at: Option<Time>,
    report_at: Option<Time>,
    report_again_us: u64,
    records: u32,
}

/// The context for handling one input.
struct StepContext<'a> {
    cx: Cx,
    fx: &'a mut dyn Effects<Quorum>,
}

impl StepContext<'_> {
    /// Returns the node's wall-clock time, in seconds since 1970.
    fn wall_s(&self) -> u64 {
        self.cx.wall.0 / 1_000
    }
}

impl Quorum {
    /// Returns a state machine with no history.
    ///
    /// # Panics
    /// Panics if the configuration is inconsistent: see [`Config`].
    #[must_use]
    pub fn new(config: Config) -> Quorum {
        assert!(config.is_valid(), "the rollout configuration is inconsistent");
        let (version, artifact) = config.installed.clone().unzip();
        let state = PersistentState::new(config.maintainers.clone(), Floor::at(version), artifact);
        Quorum {
            config: Arc::new(config),
            kept: Arc::new(state),
            stage: Stage::Waiting,
            standing: TallyResult::Open,
            rollouts: Vec::new(),
            burst: Burst::default(),
            refusals: Refusals::default(),
            quorum_checks: 0,
            frozen: false,
            healthy_since: None,
            quorate_since: None,
            backfill: None,
            stalled: None,
            count_at: None,
            verify_at: None,
            report_at: None,
            report_again_us: running::REPUBLISH_US,
            records: 0,
        }
    }

    /// Returns the persistent state, which survives a restart.
    #[must_use]
    pub fn kept(&self) -> &PersistentState {
        &self.kept
    }

    /// Returns the stage of the rollout on this node.
    #[must_use]
    pub fn stage(&self) -> &Stage {
        &self.stage
    }

    /// Returns the result of the last vote count.
    #[must_use]
    pub fn standing(&self) -> &TallyResult {
        &self.standing
    }

    /// Returns the counts of inputs rejected since startup, by reason.
    #[must_use]
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Returns how often the votes have been counted since startup.
    #[must_use]
    pub fn quorum_checks(&self) -> u64 {
        self.quorum_checks
    }

    /// Returns whether the network is frozen: no maintainer has voted for too long.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        self.frozen
    }

    /// Returns the number of nodes whose reports are stored for each rollout, verified or not.
    pub fn reports(&self) -> impl Iterator<Item = (ProposalId, usize)> {
        self.rollouts.iter().map(|(id, reports)| (*id, reports.len()))
    }

    /// Returns a page of a rollout's reports in node ID order, starting after node `after`, and the
    /// cursor for the next page. Only reports with a valid signature are included.
    #[must_use]
    pub fn page(
        &self,
        id: ProposalId,
        after: Option<NodeId>,
    ) -> (Vec<Arc<SignedReport>>, Option<NodeId>) {
        let reports = self.rollouts.iter().find(|(of, _)| *of == id);
        reports.map_or((Vec::new(), None), |(_, reports)| reports.page(after, self.config.verify))
    }

    /// Returns this node's wave in a rollout, and the number of successful nodes in each wave. In a
    /// large network only the reports verified so far are counted.
    #[must_use]
    pub fn progress(&self, id: ProposalId) -> Option<(usize, Vec<u32>)> {
        let (_, reports) = self.rollouts.iter().find(|(of, _)| *of == id)?;
        Some((reports.waves.my_wave(), reports.successes(self.config.verify)))
    }

    /// Persists a record and applies it. This is the only way in which the persistent state
    /// changes.
    fn commit_record(&mut self, step: &mut StepContext<'_>, record: Record) {
        Arc::make_mut(&mut self.kept).apply(&record);
        step.fx.persist(record);
        self.records += 1;
        if self.records >= CHECKPOINT_EVERY::get() {
            self.records = 0;
            step.fx.persist(Record::Checkpoint(Arc::clone(&self.kept)));
        }
    }

    fn start(&mut self, step: &mut StepContext<'_>) {
        if self.kept.began.is_none() {
            let now = step.wall_s();
            self.commit_record(step, Record::Began(now));
        }
        let recent = self.kept.certificates().iter().rev().take(MAX_ROLLOUTS);
        let recent: Vec<ProposalId> = recent.map(|(proposal, _)| proposal.id()).collect();
        recent.into_iter().rev().for_each(|id| _ = self.watch_reports(step.cx.me, id));
        let runs = self.kept.runs.iter();
        let open: Vec<ProposalId> =
            runs.filter(|(_, run)| !run.is_through()).map(|(id, _)| *id).collect();
        assert!(open.len() <= 1, "at most one action can be unfinished");
        for id in open {
            if self.kept.runs[&id].outcome.is_some() {
                self.restore_previous(step, id);
            } else {
                bug!(unknown_is_tried_again => {
                    self.run(step, id);
                    continue;
                });
                self.end(step, id, Outcome::Unknown);
            }
        }
        if self.stage == Stage::Waiting {
            self.report(step);
        }
        self.extend_backfill(step.cx.now);
        self.decide(step);
    }

    /// Handles a Nostr event that a transport delivered.
    fn on_carried(&mut self, step: &mut StepContext<'_>, text: &Bytes) -> Result<(), Refusal> {
        let event = nostr::Event::from_json(text)?;
        match event.kind {
            signal::KIND => self.signal(step, event),
            report::KIND => {
                let signed = SignedReport::parse(&event)?;
                self.process_attached_votes(step, &signed.report, &event);
                self.on_reported(step, signed)
            }
            _ => Err(Refusal::UnknownKind),
        }
    }

    /// Handles a vote. All cheap checks run before the signature is verified.
    fn signal(&mut self, step: &mut StepContext<'_>, event: nostr::Event) -> Result<(), Refusal> {
        if !self.kept.maintainers.keys().contains(&event.pubkey) {
            return Err(Refusal::NotFollowed);
        }
        let signal = Signal::parse(&event)?;
        if signal.proposal.network != self.config.network {
            return Err(Refusal::WrongNetwork);
        }
        let now = step.wall_s();
        if signal.created_at > now.saturating_add(MAX_AHEAD_S) {
            return Err(Refusal::FarFuture);
        }
        bug!(expired_signals_replace_nothing => if signal.is_expired(now, self.config.lifetime_s) {
            return Err(Refusal::Expired);
        });
        // A vote that is past its author's own earlier expiry still replaces that author's previous
        // vote.
        if signal.is_outlived(now, self.config.lifetime_s) {
            return Err(Refusal::Expired);
        }
        self.kept.tally.check_is_newest(&signal)?;
        if self.burst.should_queue(step.cx.now) {
            self.verify_at.get_or_insert(step.cx.now.after_us(BATCH_DELAY_US));
            let full = self.burst.enqueue(signal, event);
            self.accept_newest_vote(step, full);
            return Ok(());
        }
        event.check(self.config.verify_maintainer)?;
        self.commit_record(step, Record::Signal(event));
        self.decide(step);
        Ok(())
    }

    /// Accepts the newest vote with a valid signature among one maintainer's `signals`, which are
    /// sorted newest first.
    fn accept_newest_vote(
        &mut self,
        step: &mut StepContext<'_>,
        signals: Vec<(Signal, nostr::Event)>,
    ) {
        for (signal, event) in signals {
            let freshness = self.kept.tally.check_is_newest(&signal);
            match freshness.and_then(|()| event.check(self.config.verify_maintainer)) {
                Ok(()) => self.commit_record(step, Record::Signal(event)),
                Err(refusal) => self.refusals.count(refusal),
            }
        }
    }

    /// Processes the votes that were deferred during a burst.
    fn process_queued_votes(&mut self, step: &mut StepContext<'_>) {
        for author in self.burst.authors() {
            let signals = self.burst.take_votes(&author);
            self.accept_newest_vote(step, signals);
        }
    }

    /// Processes the votes attached to a report about a proposal that has no certificate on this
    /// node.
    fn process_attached_votes(
        &mut self,
        step: &mut StepContext<'_>,
        report: &Report,
        event: &nostr::Event,
    ) {
        let is_certified = self.kept.certificate(report.proposal).is_some();
        if is_certified || report.network != self.config.network {
            return;
        }
        for text in event.values(report::SIGNAL_TAG) {
            let signal = nostr::Event::from_json(text.as_bytes());
            let result = signal.and_then(|signal| self.signal(step, signal));
            bug!(learning_stops_at_a_known_signal =>
                if matches!(result, Err(Refusal::Duplicate)) { return });
            match result {
                // A legitimate report can cause these refusals.
                Ok(()) | Err(Refusal::Duplicate | Refusal::Superseded | Refusal::NotFollowed) => {}
                // Any other refusal means that the attachment is untrustworthy, so skip the
                // remaining votes.
                Err(refusal) => return self.refusals.count(refusal),
            }
        }
    }

    /// Handles another node's report.
    fn on_reported(
        &mut self,
        step: &mut StepContext<'_>,
        signed: SignedReport,
    ) -> Result<(), Refusal> {
        let Report { network, node, proposal, .. } = &signed.report;
        if *network != self.config.network {
            return Err(Refusal::WrongNetwork);
        }
        // Every transport echoes this node's own reports.
        if *node == step.cx.me {
            return Err(Refusal::Duplicate);
        }
        let cluster = *self.config.nodes.get(node).ok_or(Refusal::UnknownNode)?;
        let deciding = !self.kept.is_running_or_done(*proposal);
        let away = self.kept.away.contains(node);
        let rollout = self.rollouts.iter_mut().find(|(of, _)| of == proposal);
        let (_, reports) = rollout.ok_or(Refusal::UnknownRelease)?;
        let (verify, refusals) = (self.config.verify, &mut self.refusals);
        let matters = reports.take(signed, (cluster, away), deciding, verify, refusals)?;
        if matters || self.may_unblock(step.cx, cluster) {
            self.verify_at.get_or_insert(step.cx.now.after_us(BATCH_DELAY_US));
        }
        Ok(())
    }

    fn on_succeed(
        &mut self,
        step: &mut StepContext<'_>,
        succession: Succession,
    ) -> Result<(), Refusal> {
        let Config { network, verify_maintainer, .. } = &*self.config;
        if !succession.follows(&self.kept.maintainers, network, *verify_maintainer) {
            return Err(Refusal::BadSuccession);
        }
        self.commit_record(step, Record::Succeeded(succession.clone()));
        step.fx.emit(Event::Succeeded(succession));
        self.decide(step);
        Ok(())
    }

    /// Counts the votes and acts on the result.
    fn decide(&mut self, step: &mut StepContext<'_>) {
        self.count_at = Some(step.cx.now.after_us(COUNT_EVERY_US));
        let now = step.wall_s();
        self.backfill_deadline(step.cx.now);
        self.update_frozen(step, now);
        let counts = self.kept.tally.counts(now, self.config.lifetime_s);
        let may_run = |proposal: &Proposal| self.kept.admits(proposal).is_ok();
        let result = TallyResult::of(&counts, &self.kept.maintainers, may_run);
        self.quorum_checks += 1;
        let previous = core::mem::replace(&mut self.standing, result);
        let proposal = match &self.standing {
            TallyResult::Quorum(proposal) => proposal.clone(),
            TallyResult::Conflict(action, version) => {
                if previous != self.standing {
                    step.fx.emit(Event::Conflict(*action, version.clone()));
                }
                return self.wait_unless_busy();
            }
            TallyResult::Open => return self.wait_unless_busy(),
        };
        let id = proposal.id();
        if self.quorate_since.is_none_or(|(of, _)| of != id) {
            self.quorate_since = Some((id, step.cx.now));
        }
        let mut news = self.kept.certificate(id).is_none();
        if news {
            let Some(count) = counts.get(&id) else { return self.wait_unless_busy() };
            let certificate = self.kept.tally.certificate(id, count);
            self.commit_record(step, Record::Quorum(certificate));
        }
        // A proposal that regains its quorum after later ones may have had its reports dropped.
        news |= self.watch_reports(step.cx.me, id);
        if let Some((_, certificate)) = self.kept.certificate(id).filter(|_| news) {
            step.fx.emit(Event::Quorum(proposal.clone(), certificate.clone()));
        }
        if !self.is_busy() {
            self.advance_proposal(step, id, &proposal);
        }
        self.report_stall(step, id);
    }

    /// Advances a proposal that has a quorum as far as is currently allowed.
    fn advance_proposal(
        &mut self,
        step: &mut StepContext<'_>,
        id: ProposalId,
        proposal: &Proposal,
    ) {
        if self.kept.is_running_or_done(id) || !self.kept.has_room() {
            return self.wait();
        }
        if let Some(until) = self.backfill_deadline(step.cx.now) {
            // Leave the stage unchanged, so that a fetch in progress continues.
            self.count_at = earliest(self.count_at, Some(until));
            return;
        }
        self.catch_up_on_reports(step, id);
        self.watch_failures(step, id);
        let is_paused = self.kept.held || self.kept.is_halted(id);
        bug!(a_fetch_outruns_the_hold => let is_paused = is_paused && self.stage == Stage::Waiting);
        if is_paused {
            return self.wait();
        }
        if self.kept.is_quarantined(&proposal.artifact) {
            return self.end(step, id, Outcome::Quarantined);
        }
        let deadline = proposal.genesis.as_ref().map(|genesis| genesis.required_by);
        bug!(deadline_only_before_the_fetch => let deadline = match self.stage {
            Stage::Fetching(of) | Stage::Fetched(of) if of == id => None,
            _ => deadline,
        });
        if deadline.is_some_and(|at| step.wall_s() > at) {
            return self.end(step, id, Outcome::TooLate);
        }
        match self.start_decision(step.cx, id) {
            StartDecision::Now if self.stage == Stage::Fetched(id) => self.begin(step, id),
            StartDecision::Now if self.stage == Stage::Fetching(id) => {}
            StartDecision::Now => {
                self.stage = Stage::Fetching(id);
                step.fx.emit(Event::Fetch(proposal.clone()));
            }
            StartDecision::At(at) => {
                self.wait();
                self.count_at = earliest(self.count_at, Some(at));
            }
            StartDecision::NotYet => self.wait(),
        }
    }

    fn wait(&mut self) {
        self.stage = Stage::Waiting;
    }

    /// Returns to waiting, unless the host is running or rolling back an action, which cannot be
    /// cancelled.
    fn wait_unless_busy(&mut self) {
        if !self.is_busy() {
            self.wait();
        }
    }

    fn is_busy(&self) -> bool {
        matches!(self.stage, Stage::Running(_) | Stage::PuttingBack(_))
    }

    /// Starts collecting reports for a proposal. Returns whether it was not being tracked before.
    fn watch_reports(&mut self, me: NodeId, id: ProposalId) -> bool {
        let Config { nodes, policy, .. } = &*self.config;
        if nodes.is_empty() || self.rollouts.iter().any(|(of, _)| *of == id) {
            return false;
        }
        if self.rollouts.len() >= MAX_ROLLOUTS {
            self.rollouts.remove(0);
        }
        let waves = Waves::new(id, me, nodes, &self.kept.away, policy);
        let (mut reports, cluster) = (Reports::new(waves), nodes.get(&me).copied());
        // Add this node's own report, which is never accepted from a transport.
        let own = self.own_report(me, id);
        own.into_iter().for_each(|own| reports.own(own, cluster.unwrap_or_default()));
        self.rollouts.push((id, reports));
        true
    }

    /// Emits an event when the network becomes frozen for lack of new votes, or stops being frozen.
    fn update_frozen(&mut self, step: &mut StepContext<'_>, now: u64) {
        let last_heard = self.kept.tally.newest().max(self.kept.began).unwrap_or(now);
        let frozen = now > last_heard.saturating_add(self.config.frozen_after_s);
        if core::mem::replace(&mut self.frozen, frozen) != frozen {
            step.fx.emit(Event::Frozen(frozen));
        }
    }

    fn tick(&mut self, step: &mut StepContext<'_>) {
        let now = step.cx.now;
        let due = |at: Option<Time>| at.is_some_and(|at| at <= now);
        if due(self.verify_at) {
            self.verify_at = None;
            self.process_queued_votes(step);
            let (verify, refusals) = (self.config.verify, &mut self.refusals);
            for (_, reports) in &mut self.rollouts {
                if reports.verify_batch(&self.config.policy, verify, refusals) {
                    self.verify_at = Some(now.after_us(1));
                }
            }
            self.decide(step);
        }
        if due(self.report_at) {
            self.publish(step);
        }
        if due(self.count_at) {
            self.decide(step);
        }
    }

    fn command(&mut self, step: &mut StepContext<'_>, command: Command) {
        let taken = match command {
            Command::Carried(text) => self.on_carried(step, &text),
            Command::Reported(signed) => self.on_reported(step, signed),
            Command::Succeed(succession) => self.on_succeed(step, succession),
            other => {
                self.on_control_command(step, other);
                Ok(())
            }
        };
        if let Err(refusal) = taken {
            self.refusals.count(refusal);
        }
    }

    /// Handles the commands of the host and the operator that cannot be refused.
    fn on_control_command(&mut self, step: &mut StepContext<'_>, command: Command) {
        match command {
            Command::Fetched { proposal, result } => self.on_fetched(step, proposal, result),
            Command::Ran { proposal, result } => self.on_ran(step, proposal, result),
            Command::IsBack(id) => self.on_restored(step, id),
            Command::Listen => self.extend_backfill(step.cx.now),
            Command::HeardOut => self.finish_backfill(step),
            Command::Retry(id) => self.retry(step, id),
            Command::Hold if !self.kept.held => {
                self.commit_record(step, Record::Held);
                self.decide(step);
            }
            Command::Resume => self.resume(step),
            Command::Away { node, away } => self.away(step, node, away),
            Command::Hold | Command::Carried(_) | Command::Reported(_) | Command::Succeed(_) => {}
        }
    }
}

impl Machine for Quorum {
    type Message = Never;
    type Record = Record;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        self.records = if let Record::Checkpoint(_) = record { 0 } else { self.records + 1 };
        bug!(held_until_a_restart => if record == Record::Held {
            return;
        });
        Arc::make_mut(&mut self.kept).apply(&record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let step = &mut StepContext { cx, fx };
        match input {
            Input::Start => self.start(step),
            Input::Command(command) => self.command(step, command),
            Input::Tick => self.tick(step),
            Input::Message { message, .. } => match message {},
            Input::Link { .. } => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        earliest(earliest(self.count_at, self.verify_at), self.report_at)
    }

    fn check(&self) {
        let state = &self.kept;
        assert!(
            self.rollouts.len() <= MAX_ROLLOUTS,
            "more rollouts are tracked than the limit allows"
        );
        assert!(
            state.tally.votes().len() <= maintainers::MAX_MAINTAINERS,
            "there are more votes than there can be maintainers"
        );
        let open = state.runs.values().filter(|run| !run.is_through()).count();
        let busy = self.is_busy();
        // Between restore and start, an unfinished run may not have been examined yet.
        assert!(
            open == usize::from(busy) || self.count_at.is_none(),
            "an unfinished run must match a busy stage"
        );
        for run in state.runs.values().filter(|run| run.begun) {
            let floor = state.floor.version();
            assert!(
                floor >= Some(&run.proposal.version),
                "a started version is above the anti-rollback version"
            );
        }
        self.rollouts.iter().for_each(|(_, reports)| reports.assert_counts());
    }
}
