//! `quorate rollout hold`

use std::io::{self, Write};

use quorate_core::quorum::Command;
use quorate_runtime_tokio::rollout::Rollout;

use super::lookup::rollout_of;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Hold>()
    .commands(&[sends::<Hold>("rollout hold", &["quorate rollout hold"])])
    .routes(&[post("/v1/rollout/hold", "holdRollouts", Permission::Owner)
        .summary("Pause rollouts on this node")
        .sends(|_| Ok(Hold.into()))]);

/// Pause rollouts on this node until `rollout resume`
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct Hold;

impl Operation for Hold {
    const FAMILY: Family = Family::Rollout;
    const NAME: &str = "hold";
    type Reply = HeldDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("hold rollouts", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<HeldDoc>) -> Result<(), Failure> {
        let rollout = rollout_of(context.handles)?;
        rollout.command(Command::Hold).await?;
        replies.send(held(rollout).await?).await
    }
}

pub(super) async fn held(rollout: &Rollout) -> Result<HeldDoc, Failure> {
    Ok(HeldDoc { held: rollout.look(|machine| machine.kept().is_held()).await? })
}

/// Whether rollouts are now paused on this node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RolloutPause")]
pub(super) struct HeldDoc {
    held: bool,
}

impl Document for HeldDoc {
    const TAGS: Tags<'static> = Tags::answer("rollout", "held");
}

impl Show for HeldDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self.held {
            true => writeln!(out, "paused: no release starts on this node"),
            false => writeln!(out, "resumed: releases can start on this node"),
        }
    }
}
