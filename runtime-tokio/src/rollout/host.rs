//! Hosts the rollout state machine: encodes its records and dispatches its events.
//!
//! The machine runs on a separate host ([`crate::host`], the same code that runs the node), has its
//! own record log, and has no peers. Its requests go into two *slots*, one for the executor and one
//! for the publisher, where a new value replaces one that has not been taken yet. That is safe
//! because the machine requests one action at a time, and only a fetch can be requested before the
//! previous job has reported back. Of the reports, only the newest needs to be published.

use bytes::Bytes;
use quorate_machine::Never;
use quorate_quorum::report::Publication;
use quorate_quorum::signal::{Artifact, Proposal, ProposalId, Signal};
use quorate_quorum::{Certificate, Event, Outcome, Quorum, Record};
use tokio::sync::{broadcast, watch};
use tracing::{info, warn};

use crate::host::delegate::{Actions, Delegate};
use crate::net::frame::{Codec, Lane, WireError, decode, encode};

/// Number of events by which a slow subscriber can lag before it misses some.
pub const MAX_BEHIND: usize = 256;

/// The postcard codec for [`Quorum`]. A corrupt record cannot be skipped, because it may mark the
/// start of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct RolloutCodec;

impl Codec<Quorum> for RolloutCodec {
    fn encode_message(&self, message: &Never, _: &mut Vec<u8>) {
        match *message {}
    }

    fn decode_message(&self, _: Bytes) -> Result<Never, WireError> {
        Err(WireError("rollouts send no messages".to_owned()))
    }

    fn encode_record(&self, record: &Record, out: &mut Vec<u8>) {
        encode(record, out);
    }

    fn decode_record(&self, _: Lane, bytes: Bytes) -> Result<Record, WireError> {
        decode(&bytes)
    }
}

/// A job for the executor.
#[derive(Clone, Debug)]
pub(super) enum Job {
    /// Fetch the artifact and report its hash.
    Fetch(Proposal),
    /// Install the artifact and run the action.
    Run(Box<Proposal>, Certificate),
    /// Restore the previous artifact, whose hash is given if it is known.
    PutBack(ProposalId, Option<Artifact>),
}

/// A rollout event, as delivered to subscribers.
#[derive(Clone, Debug)]
pub enum RolloutEvent {
    /// A maintainer's vote was accepted.
    Signal(Box<Signal>),
    /// A proposal reached its signature quorum.
    Quorum(Box<Proposal>),
    /// The artifact is being fetched.
    Fetching(Box<Proposal>),
    /// The action is running.
    Running(Box<Proposal>),
    /// The action failed, and the previous artifact is being restored.
    PuttingBack(ProposalId),
    /// The previous artifact has been restored.
    IsBack(ProposalId),
    /// A proposal has finished on this node.
    Ended(ProposalId, Outcome),
    /// Any other event from the state machine.
    Other(Box<Event>),
    /// Rollouts were paused (`true`) or resumed (`false`).
    Held(bool),
}

/// The adapter between the rollout state machine and the tasks that perform its I/O.
#[derive(Debug)]
pub struct RolloutDelegate {
    jobs: watch::Sender<Option<Job>>,
    reports: watch::Sender<Option<Publication>>,
    happenings: broadcast::Sender<RolloutEvent>,
    /// Incremented when the transports should query for reports again.
    ask_again: watch::Sender<u64>,
    /// Positions of the records that the next checkpoint will supersede.
    records: Vec<u64>,
    /// Positions of the records that a checkpoint has superseded, which are to be deleted.
    unnecessary: Vec<u64>,
}

/// The receiving ends of a `RolloutDelegate`.
#[derive(Debug)]
pub(super) struct RolloutReceivers {
    pub(super) jobs: watch::Receiver<Option<Job>>,
    pub(super) reports: watch::Receiver<Option<Publication>>,
    pub(super) happenings: broadcast::Sender<RolloutEvent>,
    pub(super) ask_again: watch::Receiver<u64>,
}

impl RolloutDelegate {
    pub(super) fn new() -> (RolloutDelegate, RolloutReceivers) {
        let (give_jobs, jobs) = watch::channel(None);
        let (give_reports, reports) = watch::channel(None);
        let (happenings, _) = broadcast::channel(MAX_BEHIND);
        let (give_again, ask_again) = watch::channel(0);
        let ends = RolloutReceivers { jobs, reports, happenings: happenings.clone(), ask_again };
        let delegate = RolloutDelegate {
            jobs: give_jobs,
            reports: give_reports,
            happenings,
            ask_again: give_again,
            records: Vec::new(),
            unnecessary: Vec::new(),
        };
        (delegate, ends)
    }

    fn happened(&self, happening: RolloutEvent) {
        // Ignore the error: there may be no subscribers.
        let _ = self.happenings.send(happening);
    }
}

impl Delegate for RolloutDelegate {
    type Machine = Quorum;

    fn event(&mut self, event: Event, _: &mut Actions<'_, Quorum>) {
        log_event(&event);
        match event {
            Event::Fetch(proposal) => {
                self.happened(RolloutEvent::Fetching(Box::new(proposal.clone())));
                self.jobs.send_replace(Some(Job::Fetch(proposal)));
            }
            Event::Run { proposal, certificate, timeout_us: _ } => {
                self.happened(RolloutEvent::Running(Box::new(proposal.clone())));
                self.jobs.send_replace(Some(Job::Run(Box::new(proposal), certificate)));
            }
            Event::PutBack { proposal, artifact } => {
                self.happened(RolloutEvent::PuttingBack(proposal));
                self.jobs.send_replace(Some(Job::PutBack(proposal, artifact)));
            }
            Event::Publish(publication) => drop(self.reports.send_replace(Some(publication))),
            Event::Quorum(proposal, _) => {
                self.happened(RolloutEvent::Quorum(Box::new(proposal)));
                self.ask_again.send_modify(|times| *times += 1);
            }
            Event::Succeeded(_) => {
                self.ask_again.send_modify(|times| *times += 1);
                self.happened(RolloutEvent::Other(Box::new(event)));
            }
            Event::Ended(id, outcome) => self.happened(RolloutEvent::Ended(id, outcome)),
            other => self.happened(RolloutEvent::Other(Box::new(other))),
        }
    }

    fn turned(&mut self, actions: &mut Actions<'_, Quorum>) {
        self.unnecessary.drain(..).for_each(|position| actions.forget(position));
    }

    fn record(&mut self, _: Lane, position: u64, record: &Record) {
        match record {
            // The checkpoint commits no later than the deletion of the records that it supersedes.
            Record::Checkpoint(_) => self.unnecessary.append(&mut self.records),
            Record::Signal(event) => {
                if let Ok(signal) = Signal::parse(event) {
                    self.happened(RolloutEvent::Signal(Box::new(signal)));
                }
            }
            Record::IsBack(id) => self.happened(RolloutEvent::IsBack(*id)),
            Record::Held => self.happened(RolloutEvent::Held(true)),
            Record::Resumed => self.happened(RolloutEvent::Held(false)),
            _ => {}
        }
        self.records.push(position);
    }
}

/// Logs the events that are relevant to an operator.
fn log_event(event: &Event) {
    let short = |id: &ProposalId| id.to_string()[..10].to_owned();
    match event {
        Event::Quorum(proposal, certificate) => {
            let Proposal { action, version, artifact, .. } = proposal;
            let (action, signed) = (action.as_str(), certificate.signals.len());
            info!(action, %version, %artifact, signed, "a quorum has signed");
        }
        Event::Conflict(action, version) => {
            let action = action.as_str();
            warn!(action, %version, "several proposals for this version each have a quorum: none of them will run");
        }
        Event::Fetch(proposal) => info!(version = %proposal.version, "fetching the artifact"),
        Event::Run { proposal, .. } => info!(version = %proposal.version, "running the action"),
        Event::PutBack { proposal, .. } => {
            warn!(proposal = short(proposal), "restoring the previous artifact");
        }
        Event::Ended(proposal, Outcome::Success) => {
            info!(proposal = short(proposal), "the action succeeded");
        }
        Event::Ended(proposal, outcome) if outcome.allows_another() => {
            info!(
                proposal = short(proposal),
                "the node stopped during the action: it will run again"
            );
        }
        Event::Ended(proposal, outcome) => {
            warn!(proposal = short(proposal), ?outcome, "the action failed");
        }
        Event::Halted(proposal) => {
            let proposal = short(proposal);
            warn!(
                proposal,
                "too many nodes have failed: this rollout is halted until it is resumed"
            );
        }
        Event::StandsStill(proposal) => {
            let proposal = short(proposal);
            warn!(
                proposal,
                "too many nodes of a wave have failed for the next wave to start: run `quorate \
                 rollout retry` on them, or `quorate rollout away`"
            );
        }
        Event::Frozen(true) => {
            warn!(
                "no new vote for too long: this node may be partitioned, or the network unmaintained"
            );
        }
        Event::Frozen(false) => info!("a message from a maintainer has arrived"),
        Event::Succeeded(succession) => {
            let (set, of) = (succession.next.sequence(), succession.next.keys().len());
            info!(set, of, threshold = succession.next.threshold(), "the maintainers have changed");
        }
        Event::Publish(_) => {}
    }
}
