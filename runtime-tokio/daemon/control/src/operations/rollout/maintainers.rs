//! The current maintainers, from whom `quorate rollout maintainers propose` starts.

use std::io::{self, Write};

use quorate_core::quorum;
use quorate_runtime_tokio::rollout::Rollout;

use super::lookup::rollout_of;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Maintainers>().routes(&[get(
    "/v1/rollout/maintainers",
    "maintainers",
    Permission::ReadAll,
)
.summary("Get the current maintainers")
.sends(|_| Ok(Maintainers.into()))
.cli(&["rollout maintainers"])]);

/// Returns the current maintainers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Maintainers;

impl Operation for Maintainers {
    const FAMILY: Family = Family::Rollout;
    const NAME: &str = "maintainers";
    type Reply = MaintainersDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<MaintainersDoc>,
    ) -> Result<(), Failure> {
        replies.send(maintainers(rollout_of(context.handles)?).await?).await
    }
}

pub(super) async fn maintainers(rollout: &Rollout) -> Result<MaintainersDoc, Failure> {
    let current = rollout.look(|machine| machine.kept().maintainers().clone()).await?;
    Ok(MaintainersDoc { network: rollout.settings().network.clone(), current })
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CurrentMaintainers")]
pub struct MaintainersDoc {
    pub network: String,
    pub current: quorum::Maintainers,
}

impl Document for MaintainersDoc {
    const TAGS: Tags<'static> = Tags::answer("rollout", "maintainers");
}

impl Show for MaintainersDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let current = &self.current;
        let (quorum, of) = (current.threshold(), current.keys().len());
        writeln!(out, "set {}: {quorum} of {of} maintainers must sign", current.sequence())
    }
}
