//! `quorate rollout watch`

use std::io::{self, Write};

use quorate_core::quorum::Event;
use quorate_core::quorum::signal::{Proposal, ProposalId};
use quorate_runtime_tokio::host::handle::Stopped;
use quorate_runtime_tokio::rollout::host::RolloutEvent;
use quorate_runtime_tokio::rollout::keys::npub;
use tokio::sync::broadcast::error::RecvError;

use super::lookup::rollout_of;
use crate::client::output::Stage;
use crate::client::text::{short, with_names};
use crate::declaration::prelude::*;
use crate::protocol::rollout::RolloutDoc;
use crate::rollout::{describe_outcome, standing};

pub(super) const DECLARATION: Declaration = declare::<Watch>()
    .commands(&[runs::<WatchArgs>("rollout watch", &["quorate rollout watch"])])
    .routes(&[get("/v1/rollout/watch", "watchRollouts", Permission::ReadAll)
        .summary("Stream votes, quorums and actions")
        .streams(|_| Ok(Watch.into()))]);

/// Returns the rollout status, then streams rollout events.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Watch;

impl Operation for Watch {
    const FAMILY: Family = Family::Rollout;
    const NAME: &str = "watch";
    type Reply = WatchReply;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<WatchReply>) -> Result<(), Failure> {
        let rollout = rollout_of(context.handles)?;
        let mut happenings = rollout.follow();
        replies.send(standing(context.handles, rollout, None).await?).await?;

        loop {
            let happened = match happenings.recv().await {
                Ok(happening) => match happened(happening) {
                    Some(happened) => happened,
                    None => continue,
                },
                Err(RecvError::Lagged(n)) => {
                    event_doc(Kind::Lagged, format!("fell behind by {n} events"))
                }
                Err(RecvError::Closed) => return Err(Stopped.into()),
            };
            replies.send(happened).await?;
        }
    }

    fn output(&self) -> OutputKind {
        OutputKind::Stream
    }
}

/// Describes a rollout event for display. Returns `None` for internal events.
fn happened(happening: RolloutEvent) -> Option<HappenedDoc> {
    Some(match happening {
        RolloutEvent::Signal(signal) => {
            let who = npub(&signal.author);
            let text = format!("received a vote from {who}");
            let maintainer = Some(who);
            HappenedDoc { maintainer, ..of_proposal(Kind::Signal, &signal.proposal, &text) }
        }
        RolloutEvent::Quorum(proposal) => {
            of_proposal(Kind::Quorum, &proposal, "has a signature quorum")
        }
        RolloutEvent::Fetching(proposal) => {
            of_proposal(Kind::Fetching, &proposal, "is due: fetching its artifact")
        }
        RolloutEvent::Running(proposal) => of_proposal(Kind::Running, &proposal, "is running"),
        RolloutEvent::PuttingBack(id) => {
            of_id(Kind::PuttingBack, id, "restoring the previous artifact".to_owned())
        }
        RolloutEvent::IsBack(id) => {
            of_id(Kind::IsBack, id, "the previous artifact has been restored".to_owned())
        }
        RolloutEvent::Ended(id, outcome) => {
            let (label, why) = describe_outcome(&outcome);
            let why = if why.is_empty() { why } else { format!(": {why}") };
            of_id(
                Kind::Ended,
                id,
                format!("finished on this node: {}{why}", label.to_string().replace('_', " ")),
            )
        }
        RolloutEvent::Held(true) => event_doc(Kind::Held, "rollouts are paused".to_owned()),
        RolloutEvent::Held(false) => event_doc(Kind::Resumed, "rollouts have resumed".to_owned()),
        RolloutEvent::Other(event) => return other_event(*event),
    })
}

fn other_event(event: Event) -> Option<HappenedDoc> {
    Some(match event {
        Event::Conflict(action, version) => {
            let action = action.as_str();
            let text =
                format!("several proposals for {action} to {version} each have a signature quorum");
            HappenedDoc { version: Some(version.to_string()), ..event_doc(Kind::Conflict, text) }
        }
        Event::Halted(id) => of_id(Kind::Halted, id, "too many nodes have failed".to_owned()),
        Event::StandsStill(id) => {
            let text = "too many nodes in one wave have failed, so the next wave will not start";
            of_id(Kind::StandsStill, id, text.to_owned())
        }
        Event::Frozen(true) => {
            event_doc(Kind::Frozen, "no message from any maintainer for too long".to_owned())
        }
        Event::Frozen(false) => {
            event_doc(Kind::Thawed, "a message from a maintainer has arrived".to_owned())
        }
        Event::Succeeded(next) => {
            let (of, threshold) = (next.next.keys().len(), next.next.threshold());
            event_doc(
                Kind::Maintainers,
                format!("the maintainers have changed: {threshold} of {of} must now sign"),
            )
        }
        _ => return None,
    })
}

fn event_doc(event: Kind, text: String) -> HappenedDoc {
    HappenedDoc { event, proposal: None, version: None, maintainer: None, text }
}

fn of_proposal(event: Kind, proposal: &Proposal, text: &str) -> HappenedDoc {
    let Proposal { action, version, .. } = proposal;
    let text = format!("{} to {version} {text}", action.as_str());
    let (proposal, version) = (Some(proposal.id().to_string()), Some(version.to_string()));
    HappenedDoc { proposal, version, ..event_doc(event, text) }
}

fn of_id(event: Kind, id: ProposalId, text: String) -> HappenedDoc {
    HappenedDoc { proposal: Some(id.to_string()), ..event_doc(event, text) }
}

one_of! {
    enum WatchReply {
        Standing(RolloutDoc),
        Happened(HappenedDoc),
    }
}

/// A rollout event.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct HappenedDoc {
    event: Kind,
    #[serde(skip_serializing_if = "Option::is_none")]
    proposal: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    maintainer: Option<String>,
    /// A human-readable description of the event.
    text: String,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "RolloutEventKind")]
enum Kind {
    Signal,
    Quorum,
    Conflict,
    Fetching,
    Running,
    PuttingBack,
    IsBack,
    Ended,
    Halted,
    StandsStill,
    Frozen,
    Thawed,
    Maintainers,
    Held,
    Resumed,
    Lagged,
}

impl Document for HappenedDoc {
    const TAGS: Tags<'static> = Tags::answer("rollout", "happened");
}

impl Show for HappenedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let proposal = self.proposal.as_deref().map_or("", short);
        writeln!(out, "* {proposal:<11} {}", with_names(&self.text))
    }

    fn stage(&self) -> Stage {
        Stage::Change
    }
}

/// Show the rollout status, then stream events until interrupted
#[derive(Debug, Args)]
struct WatchArgs {
    /// Wait for one event, print only that, and exit
    #[arg(long)]
    once: bool,
}

impl Command for WatchArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        if self.once {
            client.out.end_after_a_change();
        }
        client.ask(Watch).await
    }
}
