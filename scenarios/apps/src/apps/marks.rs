//! Coverage marks for every operation, and for every command and event of the application state
//! machines.

use quorate_core::apps::activation::Step;
use quorate_core::apps::lifecycle::agent::{Command, Event, Office};
use quorate_core::apps::lifecycle::virtual_ip::Event as Lending;
use quorate_core::apps::record::{Report, State};
use quorate_core::apps::ring::protocol::{FromProgram, ToProgram};
use quorate_core::apps::ring::{Order, RingInput};

use super::operations::{Act, Flaw, Outlet};

quorate_sim::marks! {
    /// Coverage marks for operations.
    done(Act) in DONE {
        Act::Apply(_) => "applied",
        Act::Remove(_) => "removed",
        Act::Stop(..) => "stopped",
        Act::Restart(_) => "restarted",
        Act::Scale(..) => "scaled",
        Act::Upgrade(_) => "written by a later version",
        Act::Spoil(_, Some(Flaw::Missing | Flaw::Dies | Flaw::Hangs | Flaw::Crashes)) => "program fault injected",
        Act::Spoil(_, Some(Flaw::Behind | Flaw::Unreadable)) => "database fault injected",
        Act::Spoil(_, None) => "fault cleared",
        Act::Move(..) => "move requested",
        Act::Drain(..) => "drained",
        Act::Cordon(..) => "cordoned",
        Act::Label(_) => "labelled",
        Act::Capacity(_) => "capacity set",
        Act::Window(_) => "maintenance window set",
        Act::Shutdown => "shut down",
        Act::Lag(_) => "lags",
        Act::Cut(_) => "cut off",
        Act::Outage(_) => "no majority",
        Act::Squat(..) => "virtual IP used by an outside machine",
        Act::Unplug(Some(Outlet::NoLink | Outlet::Gone)) => "unplugged",
        Act::Unplug(None) => "plugged in",
        Act::Strip => "virtual IP removed externally",
        ;
        // These operations require a prompt restart, which is guaranteed only without other faults.
        Act::Mend(_) => "mended",
        Act::Die(_) => "crash injected",
        // `app_bad_version` covers these.
        Act::Release(_, Some(_)) => "bad version applied",
        Act::Release(_, None) => "good version applied",
        // `app_prefers` covers this.
        Act::Prefer(_) => "preference set",
        // `app_stack` covers this.
        Act::Deploy(..) => "stack deployed",
    }

    /// Coverage marks for the agent's commands.
    told(Command) in TOLD {
        Command::Loaded(_) => "reads the registry",
        Command::Changed(_) => "registry changes received",
        Command::Placer(Some(_)) => "became the placer",
        Command::Placer(None) => "lost the placer lock",
        Command::Placed(true) => "tables written",
        Command::Placed(false) => "tables not written",
        Command::Office { news: Office::Behind, .. } => "replica is missing commits",
        Command::Office { news: Office::Queued, .. } => "queued",
        Command::Office { news: Office::Won { .. }, .. } => "lock acquired",
        Command::Office { news: Office::Ending { .. } | Office::Lapsing { .. }, .. } => "lock expiring",
        Command::Office { news: Office::Left, .. } => "lock released",
        Command::Ended { result: Ok(()), .. } => "step done",
        Command::Ended { result: Err(_), .. } => "step failed",
        Command::Broke { .. } => "broke",
        Command::Ring { news: RingInput::Answered { written: Some(_), .. }, .. } => "ring written",
        Command::Ring { news: RingInput::Answered { written: None, .. }, .. } => "ring write unanswered",
        Command::Ring { news: RingInput::Said { said: FromProgram::Released { .. }, .. }, .. } => "program released a partition",
        Command::Ring { news: RingInput::Said { said: FromProgram::Note { .. }, .. }, .. } => "program sent a partition note",
        Command::Ring { news: RingInput::Said { said: FromProgram::Address(_), .. }, .. } => "program sent its address",
        Command::Stop => "stop requested",
        ;
        // `node_stops` covers this.
        Command::Stopping { .. } => "stop reported",
        // Tests with real processes cover this.
        Command::ForceStop => "shutdown forced",
        Command::Answered { .. } => "cluster answered",
        Command::Returned { .. } => "node returned",
        // `app_ill` covers this.
        Command::Asked { .. } => "health check result received",
        Command::Checked { .. } => "named check result received",
        // Only the runtime inspects a standby or an artifact.
        Command::Inspected { .. } => "standby inspected",
        Command::WroteToArtifact { .. } => "artifact searched",
        Command::Services { .. } => "containers reported",
        // `node_updates` covers this.
        Command::HookEnded { .. } => "hook ended",
        // `ring_data` covers this.
        Command::Ring { news: RingInput::Prepared { .. }, .. } => "directory prepared",
    }

    /// Coverage marks for the agent's events.
    asked(Event) in ASKED {
        Event::TakePart(true) => "participation started",
        Event::TakePart(false) => "participation ended",
        Event::Place { .. } => "places",
        Event::Report { report: None, .. } => "report deleted",
        Event::Report { report: Some(Report { state: State::StandingBy, .. }), .. } => "stands by",
        Event::Report { report: Some(Report { state: State::Waiting, .. }), .. } => "waits",
        Event::Report { report: Some(Report { state: State::Starting, .. }), .. } => "starts",
        Event::Report { report: Some(Report { state: State::Ready, .. }), .. } => "is ready",
        Event::Report { report: Some(Report { state: State::Stopping, .. }), .. } => "stops",
        Event::Report { report: Some(Report { state: State::Pausing, .. }), .. } => "pauses",
        Event::Report { report: Some(Report { state: State::Failed, .. }), .. } => "application suspended on a node",
        Event::Campaign { .. } => "campaigns",
        Event::Leave { .. } => "leaves",
        Event::Do { step: Step::Seal | Step::CatchUp | Step::Replicate, .. } => "database step started",
        Event::Do { step: Step::Prepare | Step::Start | Step::Ready, .. } => "program step started",
        Event::Do { step: Step::Address, .. } => "virtual IP step started",
        Event::Do { step: Step::Publish, .. } => "publishes",
        Event::Do { step: Step::Own, .. } => "joins its ring",
        Event::Undo { .. } => "undoes",
        Event::Cancel { .. } => "cancels",
        Event::Halt { .. } => "undo forced",
        Event::Ring { order: Order::Ask { .. }, .. } => "ring write requested",
        Event::Ring { order: Order::Tell(ToProgram::Own { .. }), .. } => "partition assigned to the program",
        Event::Ring { order: Order::Tell(ToProgram::Release(_)), .. } => "partition release requested",
        ;
        // `node_updates` covers this.
        Event::Hook { .. } => "hook started",
        // `app_stack` covers this.
        Event::Do { step: Step::Services, .. } => "services started",
        // `node_stops` covers this.
        Event::RecordStop { .. } => "stop recorded",
        // `ring_data` covers this.
        Event::Ring { order: Order::Prepare { .. }, .. } => "directory requested",
    }

    /// Coverage marks for the events of the virtual IP state machine.
    lending(Lending) in LENDING {
        Lending::Ask => "virtual IP probed",
        Lending::Look => "interface checked",
        Lending::Hold { .. } => "virtual IP assigned",
        Lending::Remove => "virtual IP removed",
        Lending::Announce => "virtual IP announced",
        Lending::Taken => "virtual IP acquired",
        Lending::Failed { .. } => "virtual IP failed",
        Lending::Gone => "virtual IP released",
    }
}
