//! A step checker for one node, based only on `docs/guides/rollouts.md` and
//! `docs/protocols/quorum.md`. It sees all of the node's inputs, records and events.
//!
//! The checker is not optimized, and shares only types and the rollout order with the code under
//! test. `rules.rs` has the documented rules, and `checks.rs` compares the node with them.

mod checks;
mod events;
mod ordering;
mod rules;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::identity::Identity;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{Cx, Input, NodeId, Time};
use quorate_core::quorum::nostr::{self, EventId, PublicKey};
use quorate_core::quorum::report::{self, Report, SignedReport, Status};
use quorate_core::quorum::signal::{self, Artifact, Proposal, ProposalId, Signal};
use quorate_core::quorum::tally::TallyResult;
use quorate_core::quorum::{Command, Config, Maintainers, Outcome, Quorum, Record, Succession};

use super::coverage;
use crate::fleet::keys::verify;
pub(super) use rules::{counts, newest};

/// The step checker of one node.
#[derive(Clone, Debug)]
pub(crate) struct RolloutChecker {
    config: Arc<Config>,
    /// The keys of all nodes, so that a report can be verified by signing it again.
    identities: Arc<SortedMap<NodeId, Identity>>,
    now: Time,
    wall_s: u64,
    /// When the backfill started, and when it last made progress.
    listens: Option<(Time, Time)>,
    maintainers: Maintainers,
    /// The votes for this network that the node has recorded.
    signals: Vec<Signal>,
    /// Each maintainer's newest delivered vote, with its arrival time.
    brought: SortedMap<PublicKey, (Time, Signal)>,
    /// The votes that were not dated too far ahead when they arrived, alone or with a report.
    timely: SortedSet<EventId>,
    /// Delivered texts that need not be parsed again.
    read: SortedSet<Bytes>,
    /// The proposals that have had a quorum on this node.
    releases: SortedMap<ProposalId, Proposal>,
    /// Each node's latest report on each proposal, with its arrival time.
    reports: SortedMap<ProposalId, SortedMap<NodeId, (Time, Report)>>,
    /// This step's report, if its release has no quorum yet. Its embedded votes may complete one.
    early: Option<SignedReport>,
    deeds: SortedMap<ProposalId, RunState>,
    /// The proposal that ended last.
    last: Option<ProposalId>,
    /// The last published report, the number of publications, and the time of the latest.
    published: Option<(Report, u32, Time)>,
    /// The artifact of the last successful run.
    installed: Option<Artifact>,
    began: Option<u64>,
    held: bool,
    away: BTreeSet<NodeId>,
    halts: SortedMap<ProposalId, Halt>,
    /// The host's latest result for an action.
    answer: Option<Command>,
    /// The command that the node must record in this step.
    owed: Option<Command>,
    /// The events that the node must emit in this step, as coverage marks.
    pending_events: Vec<&'static str>,
    /// The last reported frozen flag, conflict and stalled rollout.
    told: (bool, TallyResult, Option<ProposalId>),
    /// Whether a run has ended since the last publication.
    has_news: bool,
    /// The latest releases, in the order of their quorums. `heard_at` is the time of the last
    /// quorum or of the start.
    order: Vec<ProposalId>,
    heard_at: Time,
    /// The liveness properties that are currently unmet, each with its start time.
    unmet_since: SortedMap<&'static str, Time>,
    look_at: Time,
    marks: Vec<&'static str>,
    wrong: Option<String>,
}

/// The state of a proposal's run on the node.
#[derive(Clone, Debug)]
struct RunState {
    proposal: Proposal,
    begun: bool,
    end: Option<Outcome>,
    at: u64,
    /// Whether the previous artifact has been restored after an unsuccessful run.
    back: bool,
    /// Whether the operator has requested a retry.
    again: bool,
    /// The number of interruptions.
    stops: u32,
}

/// A halt caused by too many failures.
#[derive(Clone, Copy, Debug, Default)]
struct Halt {
    failures: u32,
    stands: bool,
}

impl RolloutChecker {
    pub(crate) fn new(
        config: Config,
        identities: Arc<SortedMap<NodeId, Identity>>,
    ) -> RolloutChecker {
        RolloutChecker {
            identities,
            now: Time::ZERO,
            wall_s: 0,
            listens: None,
            maintainers: config.maintainers.clone(),
            signals: Vec::new(),
            brought: SortedMap::new(),
            timely: SortedSet::new(),
            read: SortedSet::new(),
            releases: SortedMap::new(),
            reports: SortedMap::new(),
            early: None,
            deeds: SortedMap::new(),
            last: None,
            published: None,
            installed: config.installed.as_ref().map(|(_, artifact)| *artifact),
            began: None,
            held: false,
            away: BTreeSet::new(),
            halts: SortedMap::new(),
            answer: None,
            owed: None,
            pending_events: Vec::new(),
            told: (false, TallyResult::Open, None),
            has_news: false,
            order: Vec::new(),
            heard_at: Time::ZERO,
            unmet_since: SortedMap::new(),
            look_at: Time::ZERO,
            marks: Vec::new(),
            wrong: None,
            config: Arc::new(config),
        }
    }

    /// Returns the coverage marks reached since [`forget_marks`](Self::forget_marks).
    pub(crate) fn marks(&self) -> &[&'static str] {
        &self.marks
    }

    pub(crate) fn forget_marks(&mut self) {
        self.marks.clear();
    }

    /// The first violation found.
    pub(crate) fn verdict(&self) -> Result<(), String> {
        self.wrong.clone().map_or(Ok(()), Err)
    }

    /// Records an input before the node handles it.
    pub(crate) fn on_input(&mut self, cx: Cx, input: &Input<Quorum>) {
        (self.now, self.wall_s, self.early) = (cx.now, cx.wall.0 / 1_000, None);
        match input {
            Input::Start => {
                self.heard_at = cx.now;
                self.listen();
                // A restart loses all reports except the node's own.
                self.reports.clear();
                self.deeds
                    .keys()
                    .copied()
                    .collect::<Vec<_>>()
                    .into_iter()
                    .for_each(|id| self.own(id));
            }
            Input::Command(Command::Carried(text)) if self.read.contains(text) => {}
            Input::Command(command) => {
                self.marks.push(coverage::asked(command));
                self.owed = self.owes(command).then(|| command.clone());
                self.asked(command);
            }
            Input::Tick | Input::Link { .. } => {}
            Input::Message { message, .. } => match *message {},
        }
    }

    fn asked(&mut self, command: &Command) {
        match command {
            Command::Carried(text) => {
                if self.reads(text) {
                    self.read.insert(text.clone());
                }
            }
            Command::Reported(signed) => drop(self.reported(signed)),
            Command::Fetched { .. } | Command::Ran { .. } | Command::IsBack(_) => {
                self.answer = Some(command.clone());
            }
            Command::Listen => self.listen(),
            Command::HeardOut => self.listens = None,
            Command::Succeed(_)
            | Command::Retry(_)
            | Command::Hold
            | Command::Resume
            | Command::Away { .. } => {}
        }
    }

    fn listen(&mut self) {
        let since = self.listens.filter(|_| self.is_listening()).map_or(self.now, |(from, _)| from);
        self.listens = Some((since, self.now));
    }

    /// Processes a text from a transport. Returns whether a later delivery of it can be ignored.
    fn reads(&mut self, text: &Bytes) -> bool {
        let Ok(event) = nostr::Event::from_json(text) else { return true };
        match event.kind {
            signal::KIND => self.signalled(&event),
            report::KIND => {
                self.note_attached_votes(&event);
                SignedReport::parse(&event).map_or(true, |signed| self.reported(&signed))
            }
            _ => true,
        }
    }

    fn note_attached_votes(&mut self, report: &nostr::Event) {
        for tag in report.tags.iter().filter(|tag| tag.first().is_some_and(|it| it == "signal")) {
            let event = tag.get(1).and_then(|text| nostr::Event::from_json(text.as_bytes()).ok());
            let signal = event.and_then(|event| Signal::parse(&event).ok());
            if let Some(signal) = signal.filter(|signal| !self.is_early(signal)) {
                self.timely.insert(signal.event);
            }
        }
    }

    fn signalled(&mut self, event: &nostr::Event) -> bool {
        let Ok(signal) = Signal::parse(event) else { return true };
        if !self.is_for_us(&signal) || !is_signed(event) {
            return true;
        }
        let followed = self.maintainers.keys().contains(&event.pubkey);
        if !followed || self.is_early(&signal) || self.is_outlived(&signal) {
            return false;
        }
        self.timely.insert(signal.event);
        let previous = self.brought.get(&signal.author).map(|(_, previous)| previous);
        if previous.is_none_or(|previous| rules::rank(&signal) > rules::rank(previous)) {
            self.brought.insert(signal.author, (self.now, signal));
        }
        true
    }

    fn reported(&mut self, signed: &SignedReport) -> bool {
        let Report { proposal, node, network, .. } = &signed.report;
        let Some(identity) = self.identities.get(node) else { return true };
        // A node ignores its own reports.
        if *node == self.config.identity.id() {
            return true;
        }
        if *network != self.config.network || signed.report.clone().sign(identity) != *signed {
            return true;
        }
        if !self.releases.contains_key(proposal) {
            self.early = Some(signed.clone());
            return false;
        }
        self.count(&signed.report);
        true
    }

    /// Records a report. A node's later report wins, or on a tie the failure.
    fn count(&mut self, report: &Report) {
        let of_release = self.reports.entry(report.proposal).or_default();
        let previous = of_release
            .get(&report.node)
            .map(|(_, previous)| (previous.at, !rules::is_well(previous)));
        if previous.is_none_or(|previous| (report.at, !rules::is_well(report)) > previous) {
            of_release.insert(report.node, (self.now, report.clone()));
        }
    }

    /// Counts the node's own outcome like another node's report.
    fn own(&mut self, id: ProposalId) {
        let Some(deed) = self.deeds.get(&id) else { return };
        if !deed.is_through() || deed.may_run_again() {
            return;
        }
        let well = deed.end == Some(Outcome::Success);
        let status = if well { Status::Success } else { Status::Failure("it failed".to_owned()) };
        let me = self.config.identity.id();
        let report = Report::new(&deed.proposal, me, status, deed.at);
        self.reports.entry(id).or_default().insert(me, (self.now, report));
    }

    /// Applies a record that is restored at startup.
    pub(crate) fn restores(&mut self, record: &Record) {
        self.note(record);
    }

    /// Applies a record to the model.
    fn note(&mut self, record: &Record) {
        match record {
            Record::Began(at) => self.began = Some(*at),
            Record::Signal(event) => self.signals.extend(Signal::parse(event)),
            Record::Succeeded(Succession { next, .. }) => self.maintainers = next.clone(),
            Record::Quorum(certificate) => {
                let first = certificate.signals.first().and_then(|event| Signal::parse(event).ok());
                let proposal = first.map(|signal| signal.proposal);
                proposal.iter().for_each(|proposal| self.hears_of(proposal.id()));
                self.releases.extend(proposal.map(|proposal| (proposal.id(), proposal)));
            }
            Record::Begun(id) => {
                let Some(deed) = self.deed(*id) else { return };
                deed.stops = if deed.again { 0 } else { deed.stops };
                (deed.begun, deed.end, deed.back, deed.again) = (true, None, false, false);
            }
            Record::Ended { proposal, outcome, at } => {
                let Some(deed) = self.deed(*proposal) else { return };
                deed.stops += u32::from(matches!(outcome, Outcome::Interrupted { .. }));
                (deed.end, deed.at, deed.again) = (Some(outcome.clone()), *at, false);
                let artifact = deed.proposal.artifact;
                self.last = Some(*proposal);
                if *outcome == Outcome::Success {
                    self.installed = Some(artifact);
                }
                self.own(*proposal);
            }
            Record::IsBack(id) => {
                self.deed(*id).into_iter().for_each(|deed| deed.back = true);
                self.own(*id);
            }
            Record::Halted { proposal, failures } => {
                self.halts.insert(*proposal, Halt { failures: *failures, stands: true });
            }
            Record::Held => self.held = true,
            Record::Resumed => {
                self.held = false;
                self.halts.values_mut().for_each(|halt| halt.stands = false);
            }
            Record::Away { node, away: true } => drop(self.away.insert(*node)),
            Record::Away { node, away: false } => drop(self.away.remove(node)),
            Record::Retried(id) => {
                // A retry clears every failure of the artifact.
                let Some(artifact) = self.deeds.get(id).map(|deed| deed.proposal.artifact) else {
                    return;
                };
                let of_it = self.deeds.values_mut();
                let of_it = of_it.filter(|deed| deed.proposal.artifact == artifact);
                of_it.filter(|deed| deed.has_failed()).for_each(|deed| deed.again = true);
            }
            // No run is long enough for a checkpoint, and its contents are already known.
            Record::Checkpoint(_) => {}
        }
    }

    fn deed(&mut self, id: ProposalId) -> Option<&mut RunState> {
        let proposal = self.releases.get(&id)?.clone();
        let new = || RunState {
            proposal,
            begun: false,
            end: None,
            at: 0,
            back: false,
            again: false,
            stops: 0,
        };
        Some(self.deeds.entry(id).or_insert_with(new))
    }
}

/// Returns whether an event has a valid id and signature.
fn is_signed(event: &nostr::Event) -> bool {
    event.id == event.hash() && verify(&event.pubkey, &event.id, &event.sig)
}
