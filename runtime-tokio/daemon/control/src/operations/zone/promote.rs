//! `quorate zone promote`: runs a [promotion](quorate_core::supervisor::zones::promotion), and explains
//! its outcome.

use std::io::{self, Write};
use std::ops::Not;

use quorate_app_host::promote_zone;
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::promotion::{Obstacle, Plan};
use quorate_core::supervisor::zones::promotion::{Cancellation, Decision, Outcome};
use quorate_runtime_tokio::node::cluster::Read;

use super::done::{Done, DoneDoc};
use super::print::moment;
use super::zones::{Zones, missing, no_other_zones};
use crate::app::secrets;
use crate::date::utc;
use crate::declaration::prelude::*;
use crate::protocol::Code;
use crate::protocol::properties::Confirmation;
use crate::refusals::only_witness;
use crate::volumes;
use crate::zone::unlinked_remedy;

pub(super) const DECLARATION: Declaration =
    declare::<Promote>().commands(&[runs::<PromoteArgs>("zone promote", EXAMPLES)]);

const EXAMPLES: &[&str] = &[
    "# Planned switchover: fails rather than lose a commit",
    "quorate zone promote shop --lossless",
    "# Failover: shows what would be lost, and asks",
    "quorate zone promote shop",
];

/// Promotes this zone to be the application's primary zone.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Promote {
    pub name: Name,
    /// Whether to perform the promotion. If false, the reply only describes what may be lost.
    #[serde(default)]
    pub yes: bool,
    /// Whether to refuse the promotion if any commit may be lost.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub lossless: bool,
}

impl Operation for Promote {
    const FAMILY: Family = Family::Zone;
    const NAME: &str = "promote";
    type Reply = PromoteReply;

    fn properties(&self) -> Properties<'_> {
        match self.yes {
            true => change().audited("promote zone", self.name.as_str()),
            false => read().confirmed(Confirmation::Preview),
        }
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<PromoteReply>,
    ) -> Result<(), Failure> {
        let Promote { ref name, yes, lossless } = self;
        let (handles, zones) = (context.handles, Zones::new(context.handles));
        check_secrets(&zones, name).await?;
        check_volumes(&zones, name).await?;

        let promoted = promote_zone(&handles.node, handles.apps.as_ref(), name, yes, lossless);
        let unfinished = |message: String| Failure::new(Code::TimedOut, message);
        Err(match promoted.await.map_err(|error| zones.failed(name, &error))? {
            Outcome::Promoted => return replies.send(DoneDoc::new(name, Done::Promoted)).await,
            Outcome::Preview(decision) => {
                return replies.send(preview(name, &decision)).await;
            }
            Outcome::NotLossless(decision) => not_lossless(name, &decision),
            Outcome::Impossible(obstacle) => impossible(name, obstacle),
            Outcome::Missing => missing(name),
            Outcome::NoZones => no_other_zones(name),
            Outcome::Overtaken => overtaken(name),
            Outcome::Failed(error) => zones.failed(name, &error.into()),
            Outcome::Unlinked => Failure::refused(format!(
                "nothing was changed: the primary zone has unlinked from this one or removed \
                 `{name}`, and may still be running it. {}",
                unlinked_remedy(name)
            )),
            Outcome::Unproven => unfinished(format!(
                "this zone is now the primary zone of `{name}`, but not through a verified \
                 handover: a witness or another command promoted it in the meantime. Any commits \
                 that it is missing are quarantined in the other zone, where `quorate zone status \
                 {name}` names the file"
            )),
            Outcome::Pending => unfinished(format!(
                "this zone has not taken over `{name}` yet, and will once it has a quorum and a complete \
                 replica: see `quorate zone status {name}`"
            )),
            Outcome::Elected => unfinished(format!(
                "the other zone stopped responding before it handed over `{name}`. The witness \
                 has elected this zone, which continues without the last commits: `quorate zone \
                 status {name}` shows how recent its replica is"
            )),
            Outcome::Cancelled(why) => unfinished(format!(
                "the handover of `{name}` was cancelled, and no data was lost: {}. `quorate zone \
                 status {name}` shows what to do next",
                cause(why)
            )),
        })
    }

    fn accept_preview(&mut self, preview: PromoteReply) -> Option<String> {
        let PromoteReply::Preview(doc) = preview else { return None };
        // If the preview promised no data loss, the user has agreed only to a lossless promotion.
        (self.yes, self.lossless) = (true, doc.lossless);
        Some(describe(&doc))
    }
}

/// Each zone has its own secrets, and a handover would stop a program that works.
async fn check_secrets(zones: &Zones<'_>, name: &Name) -> Result<(), Failure> {
    let failed = |error| zones.failed(name, &error);
    let Some(app) = zones.registry.heard_app(name).await.map_err(failed)? else { return Ok(()) };
    let missing = secrets::missing(zones.handles, &app.definition, Read::Linearizable).await;
    missing.map_err(failed)?.map_or(Ok(()), |why| {
        Err(Failure::refused(format!(
            "nothing was changed: `{name}` could not start here, because {why}"
        )))
    })
}

/// The same holds if the only replica of this zone cannot be written.
async fn check_volumes(zones: &Zones<'_>, name: &Name) -> Result<(), Failure> {
    let view = zones.registry.heard().await.map_err(|error| zones.failed(name, &error))?;
    let is_only = view.followed(name).map(|(node, _)| node).eq([zones.handles.node.id()]);
    let Some(apps) = zones.handles.apps.as_ref().filter(|_| is_only) else { return Ok(()) };
    let folders = apps.data_directories(Some(name)).await;
    match volumes::find_fault(&zones.handles.data, folders, false).await {
        Some(fault) => Err(Failure::storage(format!("nothing was changed, because {fault}"))),
        None => Ok(()),
    }
}

fn cause(cancellation: Cancellation) -> &'static str {
    match cancellation {
        Cancellation::Removed => "the application was removed",
        Cancellation::Superseded => "another command cancelled it, or another zone was promoted",
        Cancellation::Unresponsive => {
            "the other zone stopped responding or has no usable replica, so another attempt would fail over"
        }
        Cancellation::TimedOut => {
            "this zone did not get the last commits in time, so the other remains the primary zone"
        }
    }
}

fn not_lossless(name: &Name, Decision { plan, best, .. }: &Decision) -> Failure {
    let (why, remedy) = match (plan, best.as_ref().and_then(|(_, copy)| copy.left_ms)) {
        (Plan::Failover, Some(left_ms)) => (
            format!(
                "the other zone was shut down cleanly at {}, but this zone cannot prove that it has not run since",
                utc(left_ms)
            ),
            "Start it and try again",
        ),
        (Plan::TakeBack, _) => (
            format!("this zone has offered `{name}` to another zone, which may have started it"),
            "Try again when the zones can reach each other",
        ),
        (Plan::WithoutLease, _) => (
            "this zone has no lease, and the witness may have elected another zone".to_owned(),
            "Restore the connection to the witness or to the other zones",
        ),
        _ => (
            "the other zone has not confirmed that every commit was replicated to this zone"
                .to_owned(),
            "Try again when a majority of its nodes and an in-sync replica are reachable",
        ),
    };
    Failure::refused(format!(
        "nothing was changed: {why}. {remedy}, or review the risk with `quorate zone promote {name}`"
    ))
}

fn impossible(name: &Name, obstacle: Obstacle) -> Failure {
    match obstacle {
        Obstacle::Witness => only_witness(name),
        Obstacle::AlreadyOwner => Failure::refused(format!(
            "this is already the primary zone of `{name}`: `quorate app status {name}` shows its status"
        )),
        _ => Failure::refused(format!(
            "no node in this zone has a complete replica of its databases yet: `quorate zone \
             status {name}` shows their progress. If the other zone is permanently lost, run \
             `quorate app remove {name}` and apply the definition again to continue from the \
             files in this zone"
        )),
    }
}

fn overtaken(name: &Name) -> Failure {
    Failure::refused(format!(
        "nothing was changed: another zone has taken over `{name}` in the meantime. See `quorate \
         zone status {name}`, then try again"
    ))
}

one_of! {
    pub enum PromoteReply {
        Preview(PromoteDoc),
        Done(DoneDoc),
    }
}

/// A description of what a promotion would do.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PromoteDoc {
    name: String,
    /// The kind of promotion.
    how: How,
    /// Whether the promotion cannot lose any acknowledged commit.
    #[serde(default)]
    lossless: bool,
    /// The replica that would be promoted has every commit acknowledged before this time. 0 if
    /// unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    at_ms: Option<u64>,
    /// The time since which the primary zone has not responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    silent_ms: Option<u64>,
    /// The time at which the primary zone announced a clean shutdown, if it did. It may have run
    /// again since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    left_ms: Option<u64>,
    /// The number of changes that the replica contains.
    #[serde(default)]
    changes: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "PromotionKind")]
enum How {
    /// The primary zone hands over.
    Moved,
    /// The primary zone is not responding.
    Taken,
    /// This zone cancels its own handover.
    TakenBack,
    /// This zone is already primary, but cannot obtain a lease.
    Kept,
}

fn preview(name: &Name, Decision { plan, best, .. }: &Decision) -> PromoteDoc {
    let how = match plan {
        Plan::Failover => How::Taken,
        Plan::TakeBack => How::TakenBack,
        Plan::WithoutLease => How::Kept,
        _ => How::Moved,
    };
    let copy = best.as_ref().filter(|_| *plan == Plan::Failover).map(|(_, copy)| copy);
    PromoteDoc {
        name: name.to_string(),
        how,
        lossless: plan.is_lossless(),
        at_ms: copy.map(|copy| copy.at_ms),
        silent_ms: copy.map(|copy| copy.silent_ms.unwrap_or(copy.at_ms)),
        left_ms: copy.and_then(|copy| copy.left_ms),
        changes: copy.map_or(0, |copy| copy.reach().1),
    }
}

impl Document for PromoteDoc {
    const TAGS: Tags<'static> = Tags::answer("zone", "promotes");
}

impl Show for PromoteDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}", describe(self))
    }
}

/// Describes the consequences of a promotion, for the confirmation prompt.
fn describe(doc: &PromoteDoc) -> String {
    let PromoteDoc { name, how, at_ms, silent_ms, left_ms, changes, .. } = doc;
    match how {
        How::Moved => format!(
            "The other zone will hand {name} over to this one: the program stops there and starts \
             here, and nothing is lost."
        ),
        How::TakenBack => format!(
            "{name} was being handed over to another zone. If that zone has already started it, \
             its commits there are quarantined in a file."
        ),
        How::Kept => format!(
            "The zones that grant the lease of {name} are unreachable. It will run here \
             without them. If this is only a network partition, another zone may run it too \
             (split brain), and one zone's commits are quarantined in a file when they reconnect."
        ),
        How::Taken => {
            let copy = match at_ms.unwrap_or(0) {
                0 => format!("a replica of unknown age (change {changes})"),
                at => format!("every commit made before {} (change {changes})", moment(at)),
            };
            match left_ms {
                Some(left) => format!(
                    "The other zone was shut down cleanly at {}, and its last state was \
                     replicated. {name} continues here with that state (change {changes}). This \
                     zone cannot prove that the other one has not run since: any such commits are \
                     lost to the program, and are quarantined there in a file when that zone \
                     returns.",
                    moment(*left)
                ),
                None => format!(
                    "The other zone has been unreachable since {}. {name} continues here with \
                     {copy}. Later commits are lost to the program; if that zone returns, they \
                     are quarantined there in a file.",
                    moment(silent_ms.unwrap_or(0))
                ),
            }
        }
    }
}

/// Make this cluster the primary zone of an application (switchover or manual failover)
#[derive(Debug, Args)]
struct PromoteArgs {
    /// The application's name
    name: Name,
    /// Do not ask for confirmation, even if commits would be lost
    #[arg(long)]
    yes: bool,
    /// Promote without asking, but only if the primary zone proves that every commit has been
    /// replicated
    #[arg(long, conflicts_with = "yes")]
    lossless: bool,
}

impl Command for PromoteArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let PromoteArgs { name, yes, lossless } = self;
        client.ask(Promote { name, yes: yes || lossless, lossless }).await
    }
}
