//! `quorate deploy`, for a definition.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::Origin;

use super::submission::{self, DeployReply, Submission, submit};
use crate::app::Apps;
use crate::boxed::boxed;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Deploy>();

/// Returns what would change, and records a deploy of the definition, which the cluster carries out.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deploy {
    pub definition: Box<Definition>,
    /// The paths whose data the definition may leave behind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without: Vec<String>,
    #[serde(default)]
    pub origin: Origin,
    /// The number of the latest deploy when the client began, or 0 if there was none.
    pub expected: Option<u64>,
    #[serde(default)]
    pub dry_run: bool,
}

impl Operation for Deploy {
    const FAMILY: Family = Family::App;
    const NAME: &str = "deploy";
    type Reply = DeployReply;

    fn properties(&self) -> Properties<'_> {
        submission::properties(&self.definition, self.dry_run)
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<DeployReply>,
    ) -> Result<(), Failure> {
        let Deploy { mut definition, without, origin, expected, dry_run } = self;
        let apps = &Apps::new(context);
        Box::pin(apps.seal_env(&mut definition, dry_run)).await?;

        let (definition, without) = (*definition, &without);
        let submission =
            Submission { definition, upload: None, without, origin, expected, dry_run };
        boxed(|| submit(apps, submission, replies)).await
    }
}
