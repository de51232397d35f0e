//! `quorate deploy`, for a Compose project.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::Origin;

use super::submission::{self, DeployReply, Submission, submit};
use crate::app::Apps;
use crate::boxed::boxed;
use crate::declaration::prelude::*;
use crate::protocol::deploy::StackUpload;

pub(super) const DECLARATION: Declaration = declare::<DeployStack>();

/// Like [`Deploy`](super::Deploy), for a Compose project.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeployStack {
    pub definition: Box<Definition>,
    pub upload: StackUpload,
    pub origin: Origin,
    pub expected: Option<u64>,
    pub dry_run: bool,
}

impl Operation for DeployStack {
    const FAMILY: Family = Family::App;
    const NAME: &str = "deploy_stack";
    type Reply = DeployReply;

    fn properties(&self) -> Properties<'_> {
        submission::properties(&self.definition, self.dry_run)
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<DeployReply>,
    ) -> Result<(), Failure> {
        let DeployStack { definition, upload, origin, expected, dry_run } = self;
        let apps = &Apps::new(context);

        let (definition, without) = (*definition, &upload.answers.without);
        let submission =
            Submission { definition, upload: Some(&upload), without, origin, expected, dry_run };
        boxed(|| submit(apps, submission, replies)).await
    }
}
