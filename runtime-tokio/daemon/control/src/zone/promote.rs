//! `quorate zone promote`: runs a [promotion](quorate_core::supervisor::zones::promotion), and explains
//! its outcome.

use quorate_app_host::promote_zone;
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::promotion::{Obstacle, Plan};
use quorate_core::supervisor::zones::promotion::{Cancellation, Decision, Outcome};
use quorate_runtime_tokio::node::cluster::Read;

use super::{Zones, missing, no_other_zones, only_witness, unlinked_remedy};
use crate::app::secrets;
use crate::date::utc;
use crate::protocol::zone::{PromoteDoc, ZoneAnswer};
use crate::protocol::{Code, Failure};
use crate::volumes;

impl Zones<'_> {
    /// Each zone has its own secrets, and a handover would stop a program that works.
    async fn check_secrets(&self, name: &Name) -> Result<(), Failure> {
        let failed = |error| self.failed(name, &error);
        let Some(app) = self.registry.heard_app(name).await.map_err(failed)? else { return Ok(()) };
        let missing = secrets::missing(self.handles, &app.definition, Read::Linearizable).await;
        missing.map_err(failed)?.map_or(Ok(()), |why| {
            Err(Failure::refused(format!(
                "nothing was changed: `{name}` could not start here, because {why}"
            )))
        })
    }

    /// The same holds if the only replica of this zone cannot be written.
    async fn check_volumes(&self, name: &Name) -> Result<(), Failure> {
        let view = self.registry.heard().await.map_err(|error| self.failed(name, &error))?;
        let is_only = view.followed(name).map(|(node, _)| node).eq([self.handles.node.id()]);
        let Some(apps) = self.handles.apps.as_ref().filter(|_| is_only) else { return Ok(()) };
        let folders = apps.data_directories(Some(name)).await;
        match volumes::find_fault(&self.handles.data, folders, false).await {
            Some(fault) => Err(Failure::storage(format!("nothing was changed, because {fault}"))),
            None => Ok(()),
        }
    }

    pub(super) async fn promote(
        &self,
        name: &Name,
        yes: bool,
        lossless: bool,
    ) -> Result<(), Failure> {
        self.check_secrets(name).await?;
        self.check_volumes(name).await?;
        let promoted =
            promote_zone(&self.handles.node, self.handles.apps.as_ref(), name, yes, lossless);
        let unfinished = |message: String| Failure::new(Code::TimedOut, message);
        Err(match promoted.await.map_err(|error| self.failed(name, &error))? {
            Outcome::Promoted => return self.done(name, "promoted").await,
            Outcome::Preview(decision) => {
                return self.send(ZoneAnswer::Promotes(preview(name, &decision))).await;
            }
            Outcome::NotLossless(decision) => not_lossless(name, &decision),
            Outcome::Impossible(obstacle) => impossible(name, obstacle),
            Outcome::Missing => missing(name),
            Outcome::NoZones => no_other_zones(name),
            Outcome::Overtaken => overtaken(name),
            Outcome::Failed(error) => self.failed(name, &error.into()),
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

fn preview(name: &Name, Decision { plan, best, .. }: &Decision) -> PromoteDoc {
    let mode = match plan {
        Plan::Failover => "taken",
        Plan::TakeBack => "taken_back",
        Plan::WithoutLease => "kept",
        _ => "moved",
    };
    let copy = best.as_ref().filter(|_| *plan == Plan::Failover).map(|(_, copy)| copy);
    PromoteDoc {
        name: name.to_string(),
        how: mode.to_owned(),
        lossless: plan.is_lossless(),
        at_ms: copy.map(|copy| copy.at_ms),
        silent_ms: copy.map(|copy| copy.silent_ms.unwrap_or(copy.at_ms)),
        left_ms: copy.and_then(|copy| copy.left_ms),
        changes: copy.map_or(0, |copy| copy.reach().1),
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
