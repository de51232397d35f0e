//! Rollouts: a release runs on a node when enough maintainers have signed the very same one.
//!
//! The intuition. Each node counts for itself. Maintainers publish *signals*; the newest of each is
//! its vote; when enough votes name the very same proposal (action, network, version, hash of the
//! artifact, and for a reboot genesis and deadline), those signed signals are a *certificate* that
//! convinces anybody, offline. The node then waits for its turn, has the artifact fetched and compares
//! its hash, writes down that it is about to act, acts once, and reports how it went.
//!
//! **Carriers only carry.** A signal is a Nostr event whichever way it came, over a relay or as a
//! store's entry ([`nostr`]); a report is signed with the node's own key, whatever envelope it has
//! ([`report`]). A carrier that withholds, repeats, reorders, forges or forgets can delay this node,
//! and can do nothing else: replacement is decided here ([`tally`]), and so is what is too old, too
//! far ahead, for another network, or by a stranger ([`Refusal`]).
//!
//! **What this rests on.** Samuel, Mathewson, Cappos and Dingledine, *Survivable Key Compromise in
//! Software Update Systems* (2010), which became TUF: thresholds of keys, versions that only rise
//! ([`floor`]), signatures that expire, and a client that notices when it is told nothing new: a
//! *frozen* network. Roots change by the old and the new together ([`maintainers`]). We depart in that
//! there is no repository and no role for a timestamp: each maintainer's signal is all there is, so a
//! network counts as frozen when its newest signal is old, and maintainers sign again now and then.
//!
//! **At most once.** [`Record::Begun`] is durable before the host hears [`Event::Run`]. A node that
//! finds such a record without an end at its start does not know how far the run came; it says
//! "unknown" and does not try again, since a second run may be worse than none. What failed in any way
//! stays failed on this node until its operator says otherwise ([`Command::Retry`]). Only a run in the middle
//! of which the node was told to stop is known to say nothing about the release: it is put back, and runs
//! once more.
//!
//! **Cases.** Two hashes for one version are two proposals; if both have a quorum (a low threshold),
//! neither runs. A quorum that dissolves before this node's turn (votes expired or moved on) starts
//! nothing. A run that fails has the previous artifact put back, and its hash is not run again under
//! another name. Who goes when is [`waves`]'s essay; what a node does about a release that is still
//! under way when the next one comes is `turn.rs`'s. While an action runs, newer proposals wait. Whoever was
//! away hears all carriers out first (`listening.rs`). What a rollback leads back to is `history.rs`'s.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// Two machines must agree to the bit: what is decided is decided in integers.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};

mod burst;
pub mod certificate;
mod config;
mod failures;
pub mod floor;
mod hex;
mod history;
pub mod kept;
mod listening;
pub mod maintainers;
mod message;
pub mod nostr;
mod outcome;
pub mod planted;
mod refusal;
pub mod report;
mod reports;
mod running;
pub mod signal;
pub mod tally;
#[cfg(test)]
mod tests;
mod turn;
pub mod waves;

use burst::Burst;
pub use certificate::Certificate;
pub use config::Config;
pub use floor::Floor;
pub use kept::{Kept, Record};
use listening::Listening;
pub use listening::{LISTEN_MOST_US, LISTEN_US};
pub use maintainers::{Maintainers, Succession};
pub use message::{Command, Event, RunError};
pub use outcome::{MAX_INTERRUPTIONS, Outcome};
pub use refusal::{Refusal, Refusals};
use report::{Report, SignedReport};
pub use reports::MAX_PAGE;
use reports::Reports;
use signal::{Proposal, ProposalId, Signal};
use tally::Standing;
use turn::Turn;
use waves::Waves;

/// A signal from further ahead of this node's clock is refused; carriers will bring it again.
pub const MAX_AHEAD_S: u64 = 15 * 60;
/// Rollouts whose reports are kept: the latest.
pub const MAX_ROLLOUTS: usize = 4;
/// Votes expire without anything happening: this often they are counted again.
pub const COUNT_EVERY_US: u64 = 30_000_000;
/// Claims that matter are collected for so long before they are checked together; so is a burst of signals.
const SETTLE_US: u64 = 50_000;
/// After so many records the next is a checkpoint.
const CHECKPOINT_EVERY: u32 = 4_096;

/// What this node is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Nothing, or it waits for its turn.
    Waiting,
    /// The host fetches this one's artifact.
    Fetching(ProposalId),
    /// It is there, and is what it should be.
    Fetched(ProposalId),
    /// The host runs this.
    Running(ProposalId),
    /// The host puts back what ran before this.
    PuttingBack(ProposalId),
}

/// Counts votes and decides what runs on one node.
#[derive(Clone, Debug)]
pub struct Quorum {
    config: Arc<Config>,
    kept: Arc<Kept>,
    stage: Stage,
    /// What has a quorum now, as far as this node could follow it.
    standing: Standing,
    rollouts: Vec<(ProposalId, Reports)>,
    burst: Burst,
    refusals: Refusals,
    frozen: bool,
    /// Since when the waves before this node's are well, in which rollout.
    well_since: Option<(ProposalId, Time)>,
    /// What has, or had, a quorum here last, and since when: see `turn.rs`.
    quorate_since: Option<(ProposalId, Time)>,
    /// Whether carriers are heard out, and for how long at most.
    listening: Option<Listening>,
    /// The rollout that was told to stand still.
    still: Option<ProposalId>,
    count_at: Option<Time>,
    settle_at: Option<Time>,
    report_at: Option<Time>,
    report_again_us: u64,
    records: u32,
}

/// One step under way.
struct Step<'a> {
    cx: Cx,
    fx: &'a mut dyn Effects<Quorum>,
}

impl Step<'_> {
    /// Seconds since 1970, as this node's clock has it.
    fn wall_s(&self) -> u64 {
        self.cx.wall.0 / 1_000
    }
}

impl Quorum {
    /// A machine without a past.
    ///
    /// # Panics
    /// The settings contradict themselves: see [`Config`].
    #[must_use]
    pub fn new(config: Config) -> Quorum {
        assert!(config.is_valid(), "settings of a rollout that contradict themselves");
        let (version, artifact) = config.installed.clone().unzip();
        let kept = Kept::new(config.maintainers.clone(), Floor::at(version), artifact);
        Quorum {
            config: Arc::new(config),
            kept: Arc::new(kept),
            stage: Stage::Waiting,
            standing: Standing::Open,
            rollouts: Vec::new(),
            burst: Burst::default(),
            refusals: Refusals::default(),
            frozen: false,
            well_since: None,
            quorate_since: None,
            listening: None,
            still: None,
            count_at: None,
            settle_at: None,
            report_at: None,
            report_again_us: running::REPORT_AGAIN_US,
            records: 0,
        }
    }

    /// Everything that survives a restart.
    #[must_use]
    pub fn kept(&self) -> &Kept {
        &self.kept
    }

    /// What this node is doing.
    #[must_use]
    pub fn stage(&self) -> &Stage {
        &self.stage
    }

    /// What has a quorum.
    #[must_use]
    pub fn standing(&self) -> &Standing {
        &self.standing
    }

    /// What was refused since the start, and why.
    #[must_use]
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Whether no maintainer was heard for too long.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        self.frozen
    }

    /// How many nodes' reports are at hand, by rollout, checked or not.
    pub fn reports(&self) -> impl Iterator<Item = (ProposalId, usize)> {
        self.rollouts.iter().map(|(id, reports)| (*id, reports.len()))
    }

    /// The reports on one rollout after that of the node `after`, in the order of node ids, and where
    /// to go on. Only what the nodes themselves signed.
    #[must_use]
    pub fn page(
        &self,
        id: ProposalId,
        after: Option<NodeId>,
    ) -> (Vec<Arc<SignedReport>>, Option<NodeId>) {
        let reports = self.rollouts.iter().find(|(of, _)| *of == id);
        reports.map_or((Vec::new(), None), |(_, reports)| reports.page(after, self.config.verify))
    }

    /// Of one rollout: this node's wave, and how many nodes of each have succeeded; of a large network only
    /// as many as had to be checked so far.
    #[must_use]
    pub fn progress(&self, id: ProposalId) -> Option<(usize, Vec<u32>)> {
        let (_, reports) = self.rollouts.iter().find(|(of, _)| *of == id)?;
        Some((reports.waves.my_wave(), reports.successes(self.config.verify)))
    }

    /// Writes a record and does what it says: the only way in which anything kept changes.
    fn keep(&mut self, step: &mut Step<'_>, record: Record) {
        Arc::make_mut(&mut self.kept).apply(&record);
        step.fx.persist(record);
        self.records += 1;
        if self.records >= CHECKPOINT_EVERY {
            self.records = 0;
            step.fx.persist(Record::Checkpoint(Arc::clone(&self.kept)));
        }
    }

    fn start(&mut self, step: &mut Step<'_>) {
        if self.kept.began.is_none() {
            let now = step.wall_s();
            self.keep(step, Record::Began(now));
        }
        let known = self.kept.certificates().iter().rev().take(MAX_ROLLOUTS);
        let known: Vec<ProposalId> = known.map(|(proposal, _)| proposal.id()).collect();
        known.into_iter().rev().for_each(|id| _ = self.watch_reports(step.cx.me, id));
        let runs = self.kept.runs.iter();
        let open: Vec<ProposalId> =
            runs.filter(|(_, run)| !run.is_through()).map(|(id, _)| *id).collect();
        assert!(open.len() <= 1, "one action at a time");
        for id in open {
            if self.kept.runs[&id].outcome.is_some() {
                self.put_back(step, id);
            } else if bug!(unknown_is_tried_again) {
                self.run(step, id);
            } else {
                self.end(step, id, Outcome::Unknown);
            }
        }
        if self.stage == Stage::Waiting && !bug!(reports_end_with_a_restart) {
            self.report(step);
        }
        self.listen(step.cx.now);
        self.decide(step);
    }

    /// Takes what a carrier brought.
    fn carried(&mut self, step: &mut Step<'_>, text: &Bytes) -> Result<(), Refusal> {
        let event = nostr::Event::from_json(text)?;
        match event.kind {
            signal::KIND => self.signal(step, event),
            report::KIND => {
                let signed = SignedReport::parse(&event)?;
                self.learn(step, &signed.report, &event);
                self.reported(step, signed)
            }
            _ => Err(Refusal::UnknownKind),
        }
    }

    /// Takes a signal. Everything that is cheap comes before its signature.
    fn signal(&mut self, step: &mut Step<'_>, event: nostr::Event) -> Result<(), Refusal> {
        if !self.kept.maintainers.keys().contains(&event.pubkey) {
            return Err(Refusal::NotFollowed);
        }
        let signal = Signal::parse(&event)?;
        let other = signal.proposal.network != self.config.network;
        if other && !bug!(other_networks_replace) {
            return Err(Refusal::WrongNetwork);
        }
        let now = step.wall_s();
        if signal.created_at > now.saturating_add(MAX_AHEAD_S) && !bug!(far_future_is_taken) {
            return Err(Refusal::FarFuture);
        }
        // One that its author lets expire sooner still replaces what its author said before.
        if signal.is_outlived(now, self.config.lifetime_s)
            || bug!(expired_signals_replace_nothing)
                && signal.is_expired(now, self.config.lifetime_s)
        {
            return Err(Refusal::Expired);
        }
        self.kept.tally.stands(&signal)?;
        if self.burst.is_on(step.cx.now) {
            self.settle_at.get_or_insert(step.cx.now.after_us(SETTLE_US));
            let full = self.burst.wait(signal, event);
            self.take_newest(step, full);
            return Ok(());
        }
        event.check(self.config.verify_maintainer)?;
        self.keep(step, Record::Signal(event));
        self.decide(step);
        Ok(())
    }

    /// Takes the newest of a maintainer's signals that is its own; they come from the newest down.
    fn take_newest(&mut self, step: &mut Step<'_>, signals: Vec<(Signal, nostr::Event)>) {
        for (signal, event) in signals {
            let stands = self.kept.tally.stands(&signal);
            match stands.and_then(|()| event.check(self.config.verify_maintainer)) {
                Ok(()) => self.keep(step, Record::Signal(event)),
                Err(refusal) => self.refusals.count(refusal),
            }
        }
    }

    /// Takes what waits of a burst.
    fn take_waiting(&mut self, step: &mut Step<'_>) {
        for author in self.burst.authors() {
            let signals = self.burst.of(&author);
            self.take_newest(step, signals);
        }
    }

    /// Takes the signals that come along with a report, where it is about something without a quorum here.
    fn learn(&mut self, step: &mut Step<'_>, report: &Report, event: &nostr::Event) {
        let known = self.kept.certificate(report.proposal).is_some();
        if known || report.network != self.config.network {
            return;
        }
        for text in event.values(report::SIGNAL_TAG) {
            let signal = nostr::Event::from_json(text.as_bytes());
            match signal.and_then(|signal| self.signal(step, signal)) {
                Err(Refusal::Duplicate) if bug!(learning_stops_at_a_known_signal) => return,
                // An honest report may bring these refusals.
                Ok(()) | Err(Refusal::Duplicate | Refusal::Superseded | Refusal::NotFollowed) => {}
                // Whatever else a stranger has packed together is not looked at.
                Err(refusal) => return self.refusals.count(refusal),
            }
        }
    }

    /// Takes a report of another node.
    fn reported(&mut self, step: &mut Step<'_>, signed: SignedReport) -> Result<(), Refusal> {
        let Report { network, node, proposal, .. } = &signed.report;
        if *network != self.config.network {
            return Err(Refusal::WrongNetwork);
        }
        // It comes back from every carrier.
        if *node == step.cx.me {
            return Err(Refusal::Duplicate);
        }
        let cluster = *self.config.nodes.get(node).ok_or(Refusal::UnknownNode)?;
        let deciding = !self.kept.is_taken(*proposal);
        let away = self.kept.away.contains(node);
        let rollout = self.rollouts.iter_mut().find(|(of, _)| of == proposal);
        let (_, reports) = rollout.ok_or(Refusal::UnknownRelease)?;
        let (verify, refusals) = (self.config.verify, &mut self.refusals);
        let matters = reports.take(signed, (cluster, away), deciding, verify, refusals)?;
        if matters || self.may_free(step.cx, cluster) {
            self.settle_at.get_or_insert(step.cx.now.after_us(SETTLE_US));
        }
        Ok(())
    }

    fn succeed(&mut self, step: &mut Step<'_>, succession: Succession) -> Result<(), Refusal> {
        let Config { network, verify_maintainer, .. } = &*self.config;
        if !succession.follows(&self.kept.maintainers, network, *verify_maintainer) {
            return Err(Refusal::BadSuccession);
        }
        self.keep(step, Record::Succeeded(succession.clone()));
        step.fx.emit(Event::Succeeded(succession));
        self.decide(step);
        Ok(())
    }

    /// Counts, and does what follows.
    fn decide(&mut self, step: &mut Step<'_>) {
        self.count_at = Some(step.cx.now.after_us(COUNT_EVERY_US));
        let now = step.wall_s();
        self.listens_until(step.cx.now);
        self.watch_for_silence(step, now);
        let counts = self.kept.tally.counts(now, self.config.lifetime_s);
        let may_run = |proposal: &Proposal| self.kept.admits(proposal).is_ok();
        let standing = Standing::of(&counts, &self.kept.maintainers, may_run);
        let told = core::mem::replace(&mut self.standing, standing);
        let proposal = match &self.standing {
            Standing::Quorum(proposal) => proposal.clone(),
            Standing::Conflict(action, version) => {
                if told != self.standing {
                    step.fx.emit(Event::Conflict(*action, version.clone()));
                }
                return self.rest();
            }
            Standing::Open => return self.rest(),
        };
        let id = proposal.id();
        if self.quorate_since.is_none_or(|(of, _)| of != id) {
            self.quorate_since = Some((id, step.cx.now));
        }
        let mut news = self.kept.certificate(id).is_none();
        if news {
            let Some(count) = counts.get(&id) else { return self.rest() };
            let certificate = self.kept.tally.certificate(id, count);
            self.keep(step, Record::Quorum(certificate));
        }
        // One that comes back after others has lost its reports.
        news |= self.watch_reports(step.cx.me, id);
        if let Some((_, certificate)) = self.kept.certificate(id).filter(|_| news) {
            step.fx.emit(Event::Quorum(proposal.clone(), certificate.clone()));
        }
        if !self.is_busy() {
            self.follow(step, id, &proposal);
        }
        self.watch_for_standstill(step, id);
    }

    /// Takes a proposal that has a quorum as far as it may go now.
    fn follow(&mut self, step: &mut Step<'_>, id: ProposalId, proposal: &Proposal) {
        if self.kept.is_taken(id) || !self.kept.has_room() {
            return self.wait();
        }
        if let Some(until) = self.listens_until(step.cx.now) {
            // What is being fetched may go on.
            self.count_at = earliest(self.count_at, Some(until));
            return;
        }
        self.catch_up_on_reports(step, id);
        self.watch_failures(step, id);
        let under_way = self.stage != Stage::Waiting && bug!(a_fetch_outruns_the_hold);
        if (self.kept.held || self.kept.is_halted(id)) && !under_way {
            return self.wait();
        }
        if self.kept.is_quarantined(&proposal.artifact) {
            return self.end(step, id, Outcome::Quarantined);
        }
        let deadline = proposal.genesis.as_ref().map(|genesis| genesis.required_by);
        let fetches = matches!(self.stage, Stage::Fetching(of) | Stage::Fetched(of) if of == id);
        let deadline = deadline.filter(|_| !(fetches && bug!(deadline_only_before_the_fetch)));
        if deadline.is_some_and(|at| step.wall_s() > at) && !bug!(deadline_is_ignored) {
            return self.end(step, id, Outcome::TooLate);
        }
        match self.turn(step.cx, id) {
            Turn::Now if self.stage == Stage::Fetched(id) => self.begin(step, id),
            Turn::Now if self.stage == Stage::Fetching(id) => {}
            Turn::Now => {
                self.stage = Stage::Fetching(id);
                step.fx.emit(Event::Fetch(proposal.clone()));
            }
            Turn::At(at) => {
                self.wait();
                self.count_at = earliest(self.count_at, Some(at));
            }
            Turn::NotYet => self.wait(),
        }
    }

    fn wait(&mut self) {
        self.stage = Stage::Waiting;
    }

    /// Waits, unless the host is at something that nobody calls back.
    fn rest(&mut self) {
        if !self.is_busy() {
            self.wait();
        }
    }

    fn is_busy(&self) -> bool {
        matches!(self.stage, Stage::Running(_) | Stage::PuttingBack(_))
    }

    /// Keeps reports of a proposal from now on; whether it did not before.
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
        // Nobody else tells this node what it has said itself.
        let own = self.own_report(me, id);
        own.into_iter().for_each(|own| reports.own(own, cluster.unwrap_or_default()));
        self.rollouts.push((id, reports));
        true
    }

    /// Says when nothing new was heard for too long, and when something was.
    fn watch_for_silence(&mut self, step: &mut Step<'_>, now: u64) {
        let heard = self.kept.tally.newest().max(self.kept.began).unwrap_or(now);
        let frozen = now > heard.saturating_add(self.config.frozen_after_s);
        if core::mem::replace(&mut self.frozen, frozen) != frozen {
            step.fx.emit(Event::Frozen(frozen));
        }
    }

    fn tick(&mut self, step: &mut Step<'_>) {
        let now = step.cx.now;
        let due = |at: Option<Time>| at.is_some_and(|at| at <= now);
        if due(self.settle_at) {
            self.settle_at = None;
            self.take_waiting(step);
            let (verify, refusals) = (self.config.verify, &mut self.refusals);
            for (_, reports) in &mut self.rollouts {
                if reports.settle(&self.config.policy, verify, refusals) {
                    self.settle_at = Some(now.after_us(1));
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

    fn command(&mut self, step: &mut Step<'_>, command: Command) {
        let taken = match command {
            Command::Carried(text) => self.carried(step, &text),
            Command::Reported(signed) => self.reported(step, signed),
            Command::Succeed(succession) => self.succeed(step, succession),
            other => {
                self.answer(step, other);
                Ok(())
            }
        };
        if let Err(refusal) = taken {
            self.refusals.count(refusal);
        }
    }

    /// What the host or the operator says.
    fn answer(&mut self, step: &mut Step<'_>, command: Command) {
        match command {
            Command::Fetched { proposal, result } => self.fetched(step, proposal, result),
            Command::Ran { proposal, result } => self.ran(step, proposal, result),
            Command::IsBack(id) => self.is_back(step, id),
            Command::Listen => self.listen(step.cx.now),
            Command::HeardOut => self.heard_out(step),
            Command::Retry(id) => self.retry(step, id),
            Command::Hold if !self.kept.held => {
                self.keep(step, Record::Held);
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
        let step = &mut Step { cx, fx };
        match input {
            Input::Start => self.start(step),
            Input::Command(command) => self.command(step, command),
            Input::Tick => self.tick(step),
            Input::Message { message, .. } => match message {},
            Input::Link { .. } => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        earliest(earliest(self.count_at, self.settle_at), self.report_at)
    }

    fn check(&self) {
        let kept = &self.kept;
        assert!(self.rollouts.len() <= MAX_ROLLOUTS, "more rollouts than are kept");
        assert!(kept.tally.votes().len() <= maintainers::MAX_MAINTAINERS, "votes of strangers");
        let open = kept.runs.values().filter(|run| !run.is_through()).count();
        let busy = self.is_busy();
        // Between a restore and the start, a run may be open that nobody has looked at.
        assert!(open == usize::from(busy) || self.count_at.is_none(), "an action that nobody does");
        for run in kept.runs.values().filter(|run| run.begun) {
            let floor = kept.floor.version();
            assert!(floor >= Some(&run.proposal.version), "ran above the floor");
        }
        self.rollouts.iter().for_each(|(_, reports)| reports.assert_counts());
    }
}
