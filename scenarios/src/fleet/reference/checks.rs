//! Checks a node against its inputs: records and events immediately, and required progress within a
//! time bound.

use quorate_core::machine::Time;
use quorate_core::quorum::nostr;
use quorate_core::quorum::report::{Publication, Report, Status};
use quorate_core::quorum::signal::{Proposal, ProposalId, Signal};
use quorate_core::quorum::tally::TallyResult;
use quorate_core::quorum::{
    Certificate, Command, Event, Maintainers, Outcome, Quorum, Record, RunError, Stage, Succession,
};
use quorate_sim::secs;

use super::events::pause_us;
use super::ordering::HEARD_US;
use super::{RolloutChecker, RunState, coverage, is_signed, rules};

/// Interval between periodic checks.
const EVERY_US: u64 = secs(1);
/// Allowed delay for verifying reports, which is done in batches.
const LAG_US: u64 = secs(1);
/// Maximum interval between recounts, which are needed because votes expire without any input.
const COUNTED_US: u64 = secs(30);

/// The Nostr kind of succession events.
const SUCCESSION_KIND: u32 = 33_322;
/// Allowance on every time bound for timers, pauses and slow steps.
const SLACK_US: u64 = secs(12);

impl RolloutChecker {
    /// Records a violation, unless there is an earlier one.
    pub(crate) fn wrong(&mut self, why: String) {
        self.wrong.get_or_insert(why);
    }

    /// Checks and applies a written record.
    pub(crate) fn writes(&mut self, record: &Record) {
        if let Err(why) = self.may_write(record) {
            self.wrong(format!("{why}; record written: {record:?}"));
        }
        if self.owed.as_ref().is_some_and(|owed| answers(record, owed)) {
            self.owed = None;
        }
        if let Record::Ended { outcome, .. } = record {
            self.marks.push(coverage::ended(outcome));
        }
        self.is_to_say(record);
        self.note(record);
    }

    /// Returns whether the node must write a record in the step that handles `command`.
    pub(super) fn owes(&self, command: &Command) -> bool {
        let deed = |id: &ProposalId| self.deeds.get(id);
        match command {
            Command::Hold => !self.held,
            Command::Resume => true,
            Command::Away { node, away } => {
                let other = *node != self.config.identity.id();
                other && self.config.nodes.contains_key(node) && self.away.contains(node) != *away
            }
            Command::Retry(id) => self.has_failed(*id),
            Command::Succeed(succession) => self.follows(succession),
            Command::Ran { proposal, .. } => deed(proposal).is_some_and(RunState::is_under_way),
            Command::IsBack(id) => deed(id).is_some_and(|deed| deed.goes_back() && !deed.back),
            Command::Carried(_)
            | Command::Reported(_)
            | Command::Fetched { .. }
            | Command::Listen
            | Command::HeardOut => false,
        }
    }

    fn may_write(&self, record: &Record) -> Result<(), String> {
        let unless = |fine: bool, why: &str| if fine { Ok(()) } else { Err(why.to_owned()) };
        match record {
            Record::Began(_) => unless(
                self.began.is_none(),
                "the time of the first start must be recorded only once, but was recorded again",
            ),
            Record::Signal(event) => self.may_take(event),
            Record::Quorum(certificate) => self.proves(certificate),
            Record::Begun(id) => self.may_begin(*id),
            Record::Ended { proposal, outcome, .. } => unless(
                self.ends_so(*proposal, outcome),
                "a recorded outcome must match what the host reported, but it differs",
            ),
            Record::Halted { proposal, failures } => {
                let borne = self.halts.get(proposal).map_or(0, |halt| halt.failures);
                // Resuming accepts all failures, however few are new.
                let resumes = matches!(self.owed, Some(Command::Resume));
                let most = if resumes { 0 } else { self.config.policy.failures_max };
                let reported = self.failures(*proposal, self.now);
                let fine = *failures <= reported && *failures > borne.saturating_add(most);
                unless(
                    fine,
                    &format!(
                        "a halt must count only reported failures and exceed the tolerated number: \
                     {reported} were reported, of which {borne} were accepted by an earlier resume"
                    ),
                )
            }
            Record::Held
            | Record::Resumed
            | Record::Away { .. }
            | Record::Retried(_)
            | Record::Succeeded(_)
            | Record::IsBack(_) => {
                let is_requested = self.owed.as_ref().is_some_and(|owed| answers(record, owed));
                unless(
                    is_requested,
                    "this kind of record must result from a command, but none requested it",
                )
            }
            Record::Checkpoint(_) => Ok(()),
        }
    }

    fn may_take(&self, event: &nostr::Event) -> Result<(), String> {
        let signal = Signal::parse(event).map_err(|why| {
            format!("a recorded vote must be well-formed, but parsing failed: {why}")
        })?;
        // A vote is dated on arrival. The clock may go back while it waits for verification.
        let arrived_in_time = self.timely.contains(&signal.event);
        if !is_signed(event) {
            Err("a recorded vote must have a valid signature, but this one does not".to_owned())
        } else if !self.maintainers.keys().contains(&signal.author) {
            Err("a recorded vote must be by a maintainer, but this one is not".to_owned())
        } else if !self.is_for_us(&signal) || self.is_early(&signal) && !arrived_in_time {
            Err("a recorded vote must be for this network and at most 15 minutes ahead on arrival, but this one is not".to_owned())
        } else if self.signals.iter().any(|existing| existing.event == signal.event) {
            Err("a vote must be recorded only once, but this is a duplicate".to_owned())
        } else {
            Ok(())
        }
    }

    /// Checks that a certificate consists of a quorum of current votes.
    fn proves(&self, certificate: &Certificate) -> Result<(), String> {
        let votes = self.votes();
        let (now, lifetime_s) = (self.wall_s, self.config.lifetime_s);
        let TallyResult::Quorum(wanted) = self.standing() else {
            return Err(
                "a certificate requires a quorum of votes, but no proposal has one".to_owned()
            );
        };
        let is_current = |event: &&nostr::Event| {
            votes.get(&event.pubkey).is_some_and(|vote| {
                vote.event == event.id
                    && vote.proposal == wanted
                    && rules::counts(vote, now, lifetime_s)
            })
        };
        let count = certificate.signals.iter().filter(is_current).count();
        let enough = count >= self.maintainers.threshold() as usize;
        let fine = enough && count == certificate.signals.len();
        if fine {
            Ok(())
        } else {
            Err(format!(
                "a certificate must consist of a quorum of current votes: {count} of its votes are \
             current votes for {wanted:?}"
            ))
        }
    }

    /// Checks that a release may start, based on this node's knowledge.
    fn may_begin(&self, id: ProposalId) -> Result<(), String> {
        let then = Time(self.now.0.saturating_sub(LAG_US));
        let proposal = self.releases.get(&id).ok_or(
            "a release may start only with a certificate, but this one never had a quorum",
        )?;
        let tally = self.standing();
        let why = if tally != TallyResult::Quorum(proposal.clone()) {
            return Err(format!(
                "only the release that has the quorum may start: the tally is {tally:?}"
            ));
        } else if self.is_over(id) {
            "a finished release must not run again, but it was started"
        } else if self.is_to_blame(proposal.artifact) {
            "an artifact that failed on this node must not run again, but it was started"
        } else if self.is_too_late(proposal) {
            "a release must not start after its deadline, but it was started"
        } else {
            return self
                .blocker(id, then)
                .or_else(|| self.must_wait(id))
                .map_or(Ok(()), |why| Err(why.to_owned()));
        };
        Err(why.to_owned())
    }

    /// Returns whether `outcome` matches the host's result.
    fn ends_so(&self, id: ProposalId, outcome: &Outcome) -> bool {
        let Some(proposal) = self.releases.get(&id) else { return false };
        let deed = self.deeds.get(&id);
        let runs = deed.is_some_and(RunState::is_under_way);
        let ran = match &self.answer {
            Some(Command::Ran { proposal, result }) if *proposal == id && runs => Some(result),
            _ => None,
        };
        let fetched = match &self.answer {
            Some(Command::Fetched { proposal, result }) if *proposal == id => Some(result),
            _ => None,
        };
        match outcome {
            Outcome::Success => ran == Some(&Ok(())),
            Outcome::Failed(why) => ran == Some(&Err(RunError::Failed(why.clone()))),
            Outcome::NotStarted(why) => ran == Some(&Err(RunError::NotStarted(why.clone()))),
            Outcome::TimedOut => ran == Some(&Err(RunError::TimedOut)),
            Outcome::Interrupted { times, .. } => {
                let stops = deed.map_or(0, |deed| deed.stops);
                ran == Some(&Err(RunError::Interrupted)) && *times == stops + 1
            }
            // The host has reported nothing since the node started.
            Outcome::Unknown => runs && self.answer.is_none(),
            Outcome::NotFetched(why) => fetched == Some(&Err(why.clone())),
            Outcome::WrongHash(hash) => fetched == Some(&Ok(*hash)) && *hash != proposal.artifact,
            Outcome::Quarantined => !runs && self.is_to_blame(proposal.artifact),
            Outcome::TooLate => !runs && self.is_too_late(proposal),
        }
    }

    /// Returns whether a succession is next in line and signed by quorums of both sets.
    fn follows(&self, Succession { next, signatures }: &Succession) -> bool {
        let has_tag = |event: &&nostr::Event, name: &str, value: &str| {
            event.tags.iter().any(|tag| tag[0] == name && tag.get(1).is_some_and(|is| is == value))
        };
        let hash = next.hash().to_string();
        let signs = |event: &&nostr::Event| {
            event.kind == SUCCESSION_KIND
                && has_tag(event, "network", &self.config.network)
                && has_tag(event, "maintainers", &hash)
                && is_signed(event)
        };
        let signed = |set: &Maintainers| {
            let signer = |key| signatures.iter().filter(signs).any(|event| event.pubkey == key);
            set.keys().iter().filter(|key| signer(**key)).count() >= set.threshold() as usize
        };
        let in_line = self.maintainers.next(next.keys().iter().copied(), next.threshold());
        in_line.as_ref() == Ok(next) && signed(&self.maintainers) && signed(next)
    }

    /// Checks and records an emitted event.
    pub(crate) fn on_event(&mut self, event: &Event) {
        self.marks.push(coverage::said(event));
        if let Err(why) = self.tells(event) {
            self.wrong(format!("{why}; event emitted: {event:?}"));
        }
        if let Err(why) = self.may_say(event) {
            self.wrong(format!("{why}; event emitted: {event:?}"));
        }
        match event {
            // The node has retained no reports of this release, and receives them again.
            Event::Quorum(proposal, _) => {
                self.reports.remove(&proposal.id());
                self.hears_of(proposal.id());
                if let Some(early) = self.early.take() {
                    self.reported(&early);
                }
                self.own(proposal.id());
                self.read.clear();
            }
            Event::Publish(Publication { signed, .. }) => {
                let report = &signed.report;
                let previous = self
                    .published
                    .take()
                    .filter(|(previous, ..)| previous == report && !self.has_news);
                self.has_news = false;
                let times = previous.map_or(0, |(_, times, _)| times) + 1;
                self.published = Some((report.clone(), times, self.now));
            }
            _ => {}
        }
    }

    fn may_say(&self, event: &Event) -> Result<(), String> {
        let unless = |fine: bool, why: &str| if fine { Ok(()) } else { Err(why.to_owned()) };
        match event {
            Event::Quorum(proposal, _) => {
                let tally = self.standing();
                let fine = tally == TallyResult::Quorum(proposal.clone());
                unless(
                    fine,
                    &format!("a quorum event must match the votes: the tally is {tally:?}"),
                )
            }
            Event::Conflict(action, version) => {
                let conflict = TallyResult::Conflict(*action, version.clone());
                unless(
                    self.standing() == conflict,
                    "a conflict event must match the votes, but there is no such conflict",
                )
            }
            Event::Fetch(proposal) => self.may_begin(proposal.id()),
            Event::Run { proposal, timeout_us, .. } => {
                let is_started = self.deeds.get(&proposal.id()).is_some_and(RunState::is_under_way);
                unless(is_started, "a run must be recorded before it starts, but was not")?;
                unless(
                    *timeout_us == self.config.timeout_us,
                    "a run must have the configured timeout, but has a different one",
                )
            }
            Event::PutBack { proposal, artifact } => {
                let fine = self.deeds.get(proposal).is_some_and(|of| of.goes_back() && !of.back);
                unless(
                    fine,
                    "only an unsuccessful run may be reverted, and only once, but there is nothing to revert",
                )?;
                let before = self.installed;
                unless(
                    *artifact == before,
                    &format!(
                        "a revert must restore the previously installed artifact: expected {before:?}"
                    ),
                )
            }
            Event::Publish(Publication { signed, .. }) => {
                let own = signed.report.clone().sign(&self.config.identity) == *signed;
                unless(own, "a published report must be signed by the node, but is not")?;
                self.may_report(&signed.report)
            }
            Event::Ended(id, outcome) => {
                let end = self.deeds.get(id).and_then(|deed| deed.end.as_ref());
                unless(
                    end == Some(outcome),
                    "an Ended event must match the recorded outcome, but differs",
                )
            }
            Event::Halted(id) => unless(
                self.halts.get(id).is_some_and(|halt| halt.stands),
                "a Halted event requires a recorded halt, but there is none",
            ),
            Event::StandsStill(id) => unless(
                self.is_stalled(*id),
                "a rollout may be reported as stalled only if a wave cannot succeed, but all still can",
            ),
            Event::Frozen(frozen) => unless(
                self.is_frozen() == *frozen,
                "a Frozen event must match the age of the newest vote, but does not",
            ),
            Event::Succeeded(succession) => unless(
                self.maintainers == succession.next,
                "a succession event must name the recorded maintainers, but names others",
            ),
        }
    }

    /// Checks that a report describes the node's last finished run.
    fn may_report(&self, report: &Report) -> Result<(), String> {
        let last = self.last.and_then(|id| self.deeds.get(&id));
        let last = last.filter(|deed| deed.is_through() && !deed.may_run_again());
        let Some(deed) = last else {
            return Err(
                "a report may be published only for a finished run, but there is none".to_owned()
            );
        };
        let Proposal { action, network, version, .. } = &deed.proposal;
        let well = report.status == Status::Success;
        let fine = report.proposal == deed.proposal.id()
            && (report.action, &report.network, &report.version) == (*action, network, version)
            && (report.node, report.at) == (self.config.identity.id(), deed.at)
            && well == (deed.end == Some(Outcome::Success));
        if fine {
            Ok(())
        } else {
            Err(format!("a report must describe the last finished run, which is {deed:?}"))
        }
    }

    /// Runs the checks that follow each step.
    pub(crate) fn after_step(&mut self, quorum: &Quorum) {
        if let Some(owed) = self.owed.take() {
            self.wrong(format!(
                "a command must be recorded in the same step: {owed:?} was ignored"
            ));
        }
        if let Err(why) = self.has_told(quorum) {
            self.wrong(why);
        }
        if self.now < self.look_at {
            return;
        }
        self.look_at = self.now.after_us(EVERY_US);
        self.marks.extend(quorum.refusals().iter().map(|(refusal, _)| refusal.as_str()));
        let unheard = self.has_unheard();
        self.late(
            "each maintainer's newest delivered vote must be counted, but one is not",
            unheard,
            0,
        );
        let tally = self.standing();
        let other = tally != *quorum.standing();
        self.late("the node's quorum status must match its votes, but differs", other, COUNTED_US);
        self.late(
            "the node's frozen flag must match the age of the newest vote, but differs",
            self.is_frozen() != quorum.is_frozen(),
            COUNTED_US,
        );
        self.late(
            "a finished run's report must be published on schedule, but is overdue",
            self.is_unpublished(),
            0,
        );
        let TallyResult::Quorum(proposal) = tally else {
            self.unmet_since.retain(|what, _| {
                ![BEGINS, STALL_UNREPORTED, WAITS, COUNTS, FALSE_STALL].contains(what)
            });
            return;
        };
        let id = proposal.id();
        let (over, blocker) = (self.is_over(id), self.blocker(id, self.now));
        let ends = self.is_to_blame(proposal.artifact) || self.is_too_late(&proposal);
        let may = !over && blocker.is_none() && (ends || self.is_its_turn(id));
        // Another release may still be running on other nodes.
        let others = HEARD_US + 2 * self.config.timeout_us;
        let others = if self.releases.len() > 1 { others } else { 0 };
        let most = COUNTED_US + self.config.policy.soak_us + others;
        self.late(BEGINS, may && *quorum.stage() == Stage::Waiting, most);
        let turn = !over && self.is_its_turn(id);
        self.late(WAITS, turn && !quorum.waits_for(id).is_empty(), 0);
        let counted = quorum.progress(id).map(|(_, well)| well.iter().sum::<u32>());
        let wrong = counted.is_some_and(|counted| counted != self.successes(id));
        self.late(COUNTS, wrong, 0);
        let stale = quorum.stands_still_at(id).is_some() && !self.is_stalled(id);
        self.late(FALSE_STALL, stale, 0);
        let is_stuck = !over && blocker.is_none() && self.is_stalled(id);
        self.late(
            STALL_UNREPORTED,
            is_stuck && (quorum.stands_still_at(id).is_none() || self.told.2 != Some(id)),
            0,
        );
    }

    /// Returns whether a delivered vote has not been counted yet.
    fn has_unheard(&self) -> bool {
        let votes = self.votes();
        self.brought.iter().any(|(author, (_, signal))| {
            let newer =
                votes.get(author).is_none_or(|vote| rules::rank(signal) > rules::rank(vote));
            newer && self.maintainers.keys().contains(author) && !self.is_outlived(signal)
        })
    }

    /// Returns whether the publication of the last outcome is overdue.
    fn is_unpublished(&self) -> bool {
        let last = self.last.and_then(|id| self.deeds.get(&id));
        let Some(deed) = last.filter(|deed| deed.is_through() && !deed.may_run_again()) else {
            return false;
        };
        let published = self
            .published
            .as_ref()
            .filter(|(report, ..)| (report.proposal, report.at) == (deed.proposal.id(), deed.at));
        published.is_none_or(|(_, times, at)| at.after_us(pause_us(*times)) < self.now)
    }

    /// Tracks whether the liveness property `what` is unmet, and fails if it stays so for `most_us`
    /// plus the slack.
    fn late(&mut self, what: &'static str, wanting: bool, most_us: u64) {
        if !wanting {
            self.unmet_since.remove(what);
            return;
        }
        let since = *self.unmet_since.entry(what).or_insert(self.now);
        if self.now.since_us(since) > most_us + SLACK_US {
            self.wrong(format!("{what} (violated for {} s)", self.now.since_us(since) / secs(1)));
        }
    }

    /// Checks that the node has no work left.
    pub(crate) fn is_at_rest(&self, quorum: &Quorum) -> Result<(), String> {
        let wanting = self.unmet_since.keys().next();
        let stage = quorum.stage();
        if let Some(wanting) = wanting {
            Err((*wanting).to_owned())
        } else if *stage != Stage::Waiting || self.is_listening() {
            Err(format!(
                "a node must be idle at the end: it is in stage {stage:?} or still backfilling from its transports"
            ))
        } else {
            Ok(())
        }
    }

    /// Returns whether the node has received this report or a later one.
    pub(crate) fn has_heard_of(&self, report: &Report) -> bool {
        let of_release = self.reports.get(&report.proposal);
        let latest = of_release.and_then(|reports| reports.get(&report.node));
        latest.is_some_and(|(_, latest)| latest.at >= report.at)
    }

    /// Returns the node's last published report.
    pub(crate) fn own_report(&self) -> Option<&Report> {
        self.published.as_ref().map(|(report, ..)| report)
    }
}

const BEGINS: &str = "a release that has a quorum and nothing blocking it must start, but has not";
const COUNTS: &str = "the success count must match the reports received, but differs";
const WAITS: &str = "a node whose turn has come must not list nodes that it waits for, but it does";
const FALSE_STALL: &str = "a rollout that can proceed must not be reported as stalled, but it is";
const STALL_UNREPORTED: &str =
    "a rollout with a wave that cannot succeed must be reported as stalled, but is not";

/// Returns whether `record` is the one that `command` requires.
fn answers(record: &Record, command: &Command) -> bool {
    match (record, command) {
        (Record::Held, Command::Hold) | (Record::Resumed, Command::Resume) => true,
        (Record::Away { node, away }, Command::Away { node: of, away: is }) => {
            (node, away) == (of, is)
        }
        (Record::Retried(id), Command::Retry(of)) | (Record::IsBack(id), Command::IsBack(of)) => {
            id == of
        }
        (Record::Succeeded(succession), Command::Succeed(requested)) => succession == requested,
        (Record::Ended { proposal, .. }, Command::Ran { proposal: of, .. }) => proposal == of,
        _ => false,
    }
}
