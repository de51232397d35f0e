//! Coverage marks of the scenario `fleet`: every command, event, refusal and outcome.

use quorate_core::quorum::{Command, Event, Outcome, Refusal, RunError};
use quorate_sim::{joined, marks};

use super::{FleetOp, Release, RunOutcome};

marks! {
    /// Returns the coverage mark of an operation. Invalid input also gets the mark of its refusal.
    done(FleetOp) in DONE {
        FleetOp::Sign { what: Release { elsewhere: true, .. }, .. } => "done: signed for elsewhere",
        FleetOp::Sign { what: Release { required_by_s: Some(_), .. }, .. } => "done: reboot signed",
        FleetOp::Sign { .. } => "done: signed",
        FleetOp::Claim(_) => "done: claim",
        FleetOp::Succeed(_) => "done: succeed",
        FleetOp::Hold(true) => "done: hold",
        FleetOp::Hold(false) => "done: resume",
        FleetOp::TakeBack { .. } => "done: roll back",
        FleetOp::Fate(_, RunOutcome::Runs) => "fate: runs",
        FleetOp::Fate(_, RunOutcome::Fails) => "fate: fails",
        FleetOp::Fate(_, RunOutcome::TimesOut) => "fate: times out",
        FleetOp::Fate(_, RunOutcome::CannotBegin) => "fate: cannot begin",
        FleetOp::Fate(_, RunOutcome::IsNotThere) => "fate: is not there",
        FleetOp::Fate(_, RunOutcome::StopsItsNode) => "fate: stops its node",
        FleetOp::Retry(_) => "done: retry",
        FleetOp::Away(_, true) => "done: away",
        FleetOp::Away(_, false) => "done: back",
        FleetOp::Odd(_) => "done: odd",
        FleetOp::Listen => "done: listen",
        FleetOp::Again => "done: again",
    }
    /// Returns the coverage mark of a command.
    asked(Command) in ASKED {
        Command::Carried(_) => "asked: carried",
        Command::Reported(_) => "asked: reported",
        Command::Succeed(_) => "asked: succeed",
        Command::Fetched { result: Ok(_), .. } => "asked: fetched",
        Command::Fetched { result: Err(_), .. } => "asked: nothing fetched",
        Command::Ran { result: Ok(()), .. } => "asked: ran",
        Command::Ran { result: Err(RunError::NotStarted(_)), .. } => "asked: could not begin",
        Command::Ran { result: Err(RunError::Failed(_)), .. } => "asked: failed",
        Command::Ran { result: Err(RunError::TimedOut), .. } => "asked: timed out",
        Command::Ran { result: Err(RunError::Interrupted), .. } => "asked: interrupted",
        Command::IsBack(_) => "asked: reverted",
        Command::Listen => "asked: backfill",
        Command::HeardOut => "asked: backfill complete",
        Command::Retry(_) => "asked: retry",
        Command::Hold => "asked: hold",
        Command::Resume => "asked: resume",
        Command::Away { away: true, .. } => "asked: away",
        Command::Away { away: false, .. } => "asked: back",
    }
    /// Returns the coverage mark of an event.
    said(Event) in SAID {
        Event::Quorum(..) => "said: quorum",
        Event::Conflict(..) => "said: conflict",
        Event::Fetch(_) => "said: fetch",
        Event::Run { .. } => "said: run",
        Event::PutBack { .. } => "said: revert",
        Event::Publish(_) => "said: publish",
        Event::Ended(..) => "said: ended",
        Event::Halted(_) => "said: halted",
        Event::StandsStill(_) => "said: stalled",
        Event::Frozen(true) => "said: frozen",
        Event::Frozen(false) => "said: unfrozen",
        Event::Succeeded(_) => "said: succeeded",
    }
    /// Returns the coverage mark of an action's outcome.
    ended(Outcome) in ENDED {
        Outcome::Success => "ended: success",
        Outcome::NotFetched(_) => "ended: not fetched",
        Outcome::WrongHash(_) => "ended: wrong hash",
        Outcome::Failed(_) => "ended: failed",
        Outcome::TimedOut => "ended: timed out",
        Outcome::Unknown => "ended: unknown",
        Outcome::Quarantined => "ended: quarantined",
        Outcome::TooLate => "ended: too late",
        Outcome::NotStarted(_) => "ended: not started",
        Outcome::Interrupted { .. } => "ended: interrupted",
    }
}

/// The coverage marks of refusals, which are their texts.
const REFUSED: [&str; Refusal::ALL.len()] = {
    let (mut all, mut at) = ([""; Refusal::ALL.len()], 0);
    while at < all.len() {
        all[at] = Refusal::ALL[at].as_str();
        at += 1;
    }
    all
};

/// The coverage marks that `fleet` must reach.
pub(crate) const EVERY: &[&str] = joined![ASKED, SAID, ENDED, &REFUSED];
/// The coverage marks that `fleet_pairs` must reach.
pub(crate) const PAIRED: &[&str] = joined![DONE, &REFUSED];
