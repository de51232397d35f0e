//! `quorate mirror audit`

use quorate_core::machine::NodeId;
use quorate_core::mirror::audit::Verdict;
use quorate_core::mirror::{Command, Mirror as Machine, Side};
use quorate_runtime_tokio::mirror::Mirror;

use super::hosting::mirroring;
use super::leases::{RESPONSE_TIMEOUT, WhichMirror, leases, no_response, resolve_mirror};
use crate::declaration::prelude::*;
use crate::mirror::sides;
use crate::protocol::mirror::SideDoc;

pub(super) const DECLARATION: Declaration = declare::<Audit>()
    .commands(&[sends::<Audit>("mirror audit", &["quorate mirror audit"])])
    .routes(&[post("/v1/mirrors/audit", "auditMirrors", Permission::Owner)
        .summary("Have the mirrors prove that they have this store")
        .lists(|it| Ok(Audit { mirror: it.body::<WhichMirror>()?.mirror }.into()))
        .accepts(of::<WhichMirror>)]);

/// Challenge one mirror or all to prove that they still have the store
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Audit {
    /// The mirror's id or id prefix [default: all mirrors]
    #[arg(value_name = "MIRROR")]
    mirror: Option<String>,
}

impl Operation for Audit {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "audit";
    type Reply = SideDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<SideDoc>) -> Result<(), Failure> {
        let mirror = mirroring(context.handles)?;
        let named = resolve_mirror(mirror, self.mirror.as_deref()).await?;
        audit(mirror, named).await?;

        for side in sides(context.handles, mirror, named).await? {
            replies.send(side).await?;
        }
        Ok(())
    }
}

/// Audits one mirror or all mirrors in use, and waits for the results.
async fn audit(mirror: &Mirror, named: Option<NodeId>) -> Result<(), Failure> {
    let count = |side: &Side| side.audits.values().sum::<u64>();
    let before = move |machine: &Machine| leases(machine, named).map(count).collect::<Vec<u64>>();
    let before = mirror.look(before).await?;

    mirror.command(Command::Audit(named)).await?;
    let judged = mirror.until(RESPONSE_TIMEOUT, move |machine| {
        let now = leases(machine, named).map(count);
        now.zip(&before).all(|(now, before)| now > *before).then_some(())
    });
    if judged.await?.is_none() {
        return Err(no_response());
    }

    let has_failed = move |machine: &Machine| {
        leases(machine, named).any(|side| side.verdict == Some(Verdict::Failed))
    };
    if mirror.look(has_failed).await? {
        let message = "a mirror failed the audit: it does not have data that it acknowledged. `quorate \
             mirror list` shows which mirror";
        return Err(Failure::failed(message));
    }
    Ok(())
}
