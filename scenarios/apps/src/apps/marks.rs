//! A mark for everything that people do, and that the machines of applications are told and ask for.

use quorate_core::apps::activation::Step;
use quorate_core::apps::agent::{Command, Event, Office};
use quorate_core::apps::holding::Event as Lending;
use quorate_core::apps::record::{Report, State};
use quorate_core::apps::ring::words::{Said, Tell};
use quorate_core::apps::ring::{News, Order};

use super::acts::{Act, Flaw, Outlet};

quorate_sim::marks! {
    /// What is done.
    done(Act) in DONE {
        Act::Apply(_) => "applied",
        Act::Remove(_) => "removed",
        Act::Stop(..) => "stopped",
        Act::Restart(_) => "restarted",
        Act::Scale(..) => "scaled",
        Act::Upgrade(_) => "written by a later version",
        Act::Spoil(_, Some(Flaw::Missing | Flaw::Dies | Flaw::Hangs | Flaw::Crashes)) => "program spoilt",
        Act::Spoil(_, Some(Flaw::Behind | Flaw::Unreadable)) => "database spoilt",
        Act::Spoil(_, None) => "spoilt no more",
        Act::Move(..) => "asked to move",
        Act::Drain(..) => "drained",
        Act::Cordon(..) => "cordoned",
        Act::Label(_) => "labelled",
        Act::Capacity(_) => "given a capacity",
        Act::Window(_) => "given a window",
        Act::Shutdown => "shut down",
        Act::Lag(_) => "lags",
        Act::Cut(_) => "cut off",
        Act::Outage(_) => "no majority",
        Act::Squat(..) => "address squatted",
        Act::Unplug(Some(Outlet::NoLink | Outlet::Gone)) => "unplugged",
        Act::Unplug(None) => "plugged in",
        Act::Strip => "address taken off",
        ;
        // These promise that a program runs soon, which holds only where nothing else goes wrong.
        Act::Mend(_) => "mended",
        Act::Die(_) => "told to die",
        // `app_bad_version` has these.
        Act::Release(_, Some(_)) => "bad version applied",
        Act::Release(_, None) => "good version applied",
    }

    /// What a host tells the machine.
    told(Command) in TOLD {
        Command::Loaded(_) => "reads the registry",
        Command::Changed(_) => "hears of changes",
        Command::Placer(Some(_)) => "is the placer",
        Command::Placer(None) => "is the placer no more",
        Command::Placed(true) => "tables written",
        Command::Placed(false) => "tables not written",
        Command::Office { news: Office::Behind, .. } => "lacks commits",
        Command::Office { news: Office::Queued, .. } => "queued",
        Command::Office { news: Office::Won { .. }, .. } => "name won",
        Command::Office { news: Office::Ending { .. }, .. } => "name ends",
        Command::Office { news: Office::Left, .. } => "name left",
        Command::Ended { result: Ok(()), .. } => "step done",
        Command::Ended { result: Err(_), .. } => "step failed",
        Command::Broke { .. } => "broke",
        Command::Ring { news: News::Answered { written: Some(_), .. }, .. } => "ring written",
        Command::Ring { news: News::Answered { written: None, .. }, .. } => "ring not answered",
        Command::Ring { news: News::Said { said: Said::Released { .. }, .. }, .. } => "says released",
        Command::Ring { news: News::Said { said: Said::Note { .. }, .. }, .. } => "says note",
        Command::Ring { news: News::Said { said: Said::Address(_), .. }, .. } => "says address",
        Command::Stop => "told to stop",
        ;
        // `app_ill` demands it.
        Command::Asked { .. } => "asked how it is",
    }

    /// What the machine asks for.
    asked(Event) in ASKED {
        Event::TakePart(true) => "takes part",
        Event::TakePart(false) => "takes no part",
        Event::Place { .. } => "places",
        Event::Report { report: None, .. } => "reports nothing",
        Event::Report { report: Some(Report { state: State::StandingBy, .. }), .. } => "stands by",
        Event::Report { report: Some(Report { state: State::Waiting, .. }), .. } => "waits",
        Event::Report { report: Some(Report { state: State::Starting, .. }), .. } => "starts",
        Event::Report { report: Some(Report { state: State::Ready, .. }), .. } => "is ready",
        Event::Report { report: Some(Report { state: State::Stopping, .. }), .. } => "stops",
        Event::Report { report: Some(Report { state: State::Pausing, .. }), .. } => "pauses",
        Event::Report { report: Some(Report { state: State::Failed, .. }), .. } => "given up",
        Event::Campaign { .. } => "campaigns",
        Event::Leave { .. } => "leaves",
        Event::Do { step: Step::Seal | Step::CatchUp | Step::Replicate, .. } => "gets its database",
        Event::Do { step: Step::Start | Step::Ready, .. } => "runs its program",
        Event::Do { step: Step::Address, .. } => "takes its address",
        Event::Do { step: Step::Publish, .. } => "publishes",
        Event::Do { step: Step::Own, .. } => "joins its ring",
        Event::Undo { .. } => "undoes",
        Event::Cancel { .. } => "cancels",
        Event::Halt { .. } => "uses force",
        Event::Ring { order: Order::Ask { .. }, .. } => "writes for its ring",
        Event::Ring { order: Order::Tell(Tell::Own { .. }), .. } => "tells own",
        Event::Ring { order: Order::Tell(Tell::Release(_)), .. } => "tells release",
    }

    /// What is asked for an address.
    lending(Lending) in LENDING {
        Lending::Ask => "asks who has the address",
        Lending::Look => "looks at the address",
        Lending::Hold { .. } => "lends the address",
        Lending::Remove => "removes the address",
        Lending::Announce => "announces the address",
        Lending::Taken => "address taken",
        Lending::Failed { .. } => "address failed",
        Lending::Gone => "address gone",
    }
}
