//! What a node must make of what it has seen, by the documentation alone: `docs/guides/rollouts.md` and
//! `docs/protocols/quorum.md`. It is told all that its node is told, writes and says, and judges that.
//!
//! Nothing here is quick, and nothing is shared with the code that is judged but the names of things and the
//! lots that are drawn. `rules.rs` has what the documentation says; `judge.rs` compares.

mod judge;
mod rules;
mod told;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::identity::Identity;
use quorate_core::machine::{Cx, Input, NodeId, Time};
use quorate_core::quorum::nostr::{self, PublicKey};
use quorate_core::quorum::report::{self, Report, SignedReport, Status};
use quorate_core::quorum::signal::{self, Artifact, Proposal, ProposalId, Signal};
use quorate_core::quorum::tally::Standing;
use quorate_core::quorum::{Command, Config, Maintainers, Outcome, Quorum, Record, Succession};

use super::kinds;
use crate::fleet::keys::verify;
pub(super) use rules::{counts, newest};

/// All that one node has seen and done, since it was made.
#[derive(Clone, Debug)]
pub(crate) struct Reference {
    config: Arc<Config>,
    /// The keys of all nodes: what they have signed can be signed again.
    identities: Arc<BTreeMap<NodeId, Identity>>,
    now: Time,
    wall_s: u64,
    /// Since when carriers are heard out, and when the last of it came.
    listens: Option<(Time, Time)>,
    maintainers: Maintainers,
    /// What maintainers have signed for this network, as far as the node has written it down.
    signals: Vec<Signal>,
    /// Each maintainer's newest signal that somebody has brought, and when.
    brought: BTreeMap<PublicKey, (Time, Signal)>,
    /// What was brought and says nothing new.
    read: BTreeSet<Bytes>,
    /// What has, or had, a quorum here.
    releases: BTreeMap<ProposalId, Proposal>,
    /// The last word of each node on each of them, and when it came.
    reports: BTreeMap<ProposalId, BTreeMap<NodeId, (Time, Report)>>,
    /// The report of this step, if its release has no quorum here: it may bring the signals that make one.
    early: Option<SignedReport>,
    deeds: BTreeMap<ProposalId, Deed>,
    /// What ended last.
    last: Option<ProposalId>,
    /// The report of it, how often it was published, and when last.
    published: Option<(Report, u32, Time)>,
    /// What ran well last.
    installed: Option<Artifact>,
    began: Option<u64>,
    held: bool,
    away: BTreeSet<NodeId>,
    halts: BTreeMap<ProposalId, Halt>,
    /// What the host has said last of an action.
    answer: Option<Command>,
    /// What the node has been asked and must do at once.
    owed: Option<Command>,
    /// What its host must be told before the step is over.
    to_say: Vec<&'static str>,
    /// What its host was told last of a frozen network, of a conflict, and of a rollout that stands still.
    told: (bool, Standing, Option<ProposalId>),
    /// Whether something has ended since it published last.
    has_news: bool,
    /// The latest releases, in the order in which it heard of their quorums; and when of the last, or when it started.
    order: Vec<ProposalId>,
    heard_at: Time,
    /// Since when something is wanting.
    wanting: BTreeMap<&'static str, Time>,
    look_at: Time,
    marks: Vec<&'static str>,
    wrong: Option<String>,
}

/// What became of a proposal on the node.
#[derive(Clone, Debug)]
struct Deed {
    proposal: Proposal,
    begun: bool,
    end: Option<Outcome>,
    at: u64,
    /// Whether what was there before is back, where it did not end well.
    back: bool,
    /// Whether the operator has it run once more.
    again: bool,
    /// How often the node was told to stop in the middle.
    stops: u32,
}

/// That too many nodes have failed.
#[derive(Clone, Copy, Debug, Default)]
struct Halt {
    failures: u32,
    stands: bool,
}

impl Reference {
    pub(crate) fn new(config: Config, identities: Arc<BTreeMap<NodeId, Identity>>) -> Reference {
        Reference {
            identities,
            now: Time::ZERO,
            wall_s: 0,
            listens: None,
            maintainers: config.maintainers.clone(),
            signals: Vec::new(),
            brought: BTreeMap::new(),
            read: BTreeSet::new(),
            releases: BTreeMap::new(),
            reports: BTreeMap::new(),
            early: None,
            deeds: BTreeMap::new(),
            last: None,
            published: None,
            installed: config.installed.as_ref().map(|(_, artifact)| *artifact),
            began: None,
            held: false,
            away: BTreeSet::new(),
            halts: BTreeMap::new(),
            answer: None,
            owed: None,
            to_say: Vec::new(),
            told: (false, Standing::Open, None),
            has_news: false,
            order: Vec::new(),
            heard_at: Time::ZERO,
            wanting: BTreeMap::new(),
            look_at: Time::ZERO,
            marks: Vec::new(),
            wrong: None,
            config: Arc::new(config),
        }
    }

    /// What the node came by since [`forget_marks`](Self::forget_marks).
    pub(crate) fn marks(&self) -> &[&'static str] {
        &self.marks
    }

    pub(crate) fn forget_marks(&mut self) {
        self.marks.clear();
    }

    /// The first thing that the node has done wrong.
    pub(crate) fn verdict(&self) -> Result<(), String> {
        self.wrong.clone().map_or(Ok(()), Err)
    }

    /// The node is about to be told this.
    pub(crate) fn hears(&mut self, cx: Cx, input: &Input<Quorum>) {
        (self.now, self.wall_s, self.early) = (cx.now, cx.wall.0 / 1_000, None);
        match input {
            Input::Start => {
                self.heard_at = cx.now;
                self.listen();
                // What it heard is forgotten, but for what happened here.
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
                self.marks.push(kinds::asked(command));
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

    /// Reads what a carrier has brought; whether there will never be more in it.
    fn reads(&mut self, text: &Bytes) -> bool {
        let Ok(event) = nostr::Event::from_json(text) else { return true };
        match event.kind {
            signal::KIND => self.signalled(&event),
            report::KIND => {
                SignedReport::parse(&event).map_or(true, |signed| self.reported(&signed))
            }
            _ => true,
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
        let known = self.brought.get(&signal.author).map(|(_, known)| known);
        if known.is_none_or(|known| rules::rank(&signal) > rules::rank(known)) {
            self.brought.insert(signal.author, (self.now, signal));
        }
        true
    }

    fn reported(&mut self, signed: &SignedReport) -> bool {
        let Report { proposal, node, network, .. } = &signed.report;
        let Some(identity) = self.identities.get(node) else { return true };
        // It knows what it has said itself.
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

    /// Of a node's reports the later one counts; of one second, the failure.
    fn count(&mut self, report: &Report) {
        let of_release = self.reports.entry(report.proposal).or_default();
        let known =
            of_release.get(&report.node).map(|(_, known)| (known.at, !rules::is_well(known)));
        if known.is_none_or(|known| (report.at, !rules::is_well(report)) > known) {
            of_release.insert(report.node, (self.now, report.clone()));
        }
    }

    /// What ended here counts as what others report.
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

    /// The node finds this in its log when it starts.
    pub(crate) fn restores(&mut self, record: &Record) {
        self.note(record);
    }

    /// What is so once this is written down.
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
                // Nothing that the artifact failed in counts against it.
                let Some(artifact) = self.deeds.get(id).map(|deed| deed.proposal.artifact) else {
                    return;
                };
                let of_it = self.deeds.values_mut();
                let of_it = of_it.filter(|deed| deed.proposal.artifact == artifact);
                of_it.filter(|deed| deed.has_failed()).for_each(|deed| deed.again = true);
            }
            // No run is long enough for one: what it holds is known.
            Record::Checkpoint(_) => {}
        }
    }

    fn deed(&mut self, id: ProposalId) -> Option<&mut Deed> {
        let proposal = self.releases.get(&id)?.clone();
        let new = || Deed {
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

/// Whether an event's author has signed it.
fn is_signed(event: &nostr::Event) -> bool {
    event.id == event.hash() && verify(&event.pubkey, &event.id, &event.sig)
}
