//! The request of `quorate rollout maintainers adopt`.

use quorate_core::quorum::nostr::verify;
use quorate_core::quorum::{Command, Succession};
use quorate_runtime_tokio::rollout::store;

use super::lookup::rollout_of;
use super::maintainers::{MaintainersDoc, maintainers};
use crate::declaration::prelude::*;
use crate::failures::write_failure;

pub(super) const DECLARATION: Declaration = declare::<Adopt>().routes(&[put(
    "/v1/rollout/maintainers",
    "adoptMaintainers",
    Permission::Owner,
)
.summary("Adopt new maintainers, whom a quorum has signed")
.sends(|it| Ok(Adopt { succession: it.body()? }.into()))
.accepts(of::<Succession>)]);

/// Adopts the next set of maintainers, and publishes the succession in the store for other nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Adopt {
    pub succession: Succession,
}

impl Operation for Adopt {
    const FAMILY: Family = Family::Rollout;
    const NAME: &str = "adopt";
    type Reply = MaintainersDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("adopt maintainers", "")
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<MaintainersDoc>,
    ) -> Result<(), Failure> {
        let (handles, succession) = (context.handles, self.succession);
        let rollout = rollout_of(handles)?;
        let MaintainersDoc { network, current: before } = maintainers(rollout).await?;

        rollout.command(Command::Succeed(succession.clone())).await?;
        if maintainers(rollout).await?.current != succession.next {
            let why = succession.lacks(&before, &network, verify);
            return Err(Failure::refused(format!("not adopted: {why}")));
        }

        if rollout.settings().store {
            let put = store::put_succession(&handles.node, &network, &succession).await;
            put.map_err(|error| write_failure(handles, error))?;
        }
        replies.send(maintainers(rollout).await?).await
    }
}
