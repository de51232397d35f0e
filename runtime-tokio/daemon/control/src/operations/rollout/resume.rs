//! `quorate rollout resume`

use quorate_core::quorum::Command;

use super::hold::{HeldDoc, held};
use super::lookup::rollout_of;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Resume>()
    .commands(&[sends::<Resume>("rollout resume", &["quorate rollout resume"])])
    .routes(&[post("/v1/rollout/resume", "resumeRollouts", Permission::Owner)
        .summary("Resume rollouts on this node")
        .sends(|_| Ok(Resume.into()))]);

/// Resume rollouts on this node, including one halted by failures on other nodes
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct Resume;

impl Operation for Resume {
    const FAMILY: Family = Family::Rollout;
    const NAME: &str = "resume";
    type Reply = HeldDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("resume rollouts", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<HeldDoc>) -> Result<(), Failure> {
        let rollout = rollout_of(context.handles)?;
        rollout.command(Command::Resume).await?;
        replies.send(held(rollout).await?).await
    }
}
