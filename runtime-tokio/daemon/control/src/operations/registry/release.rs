//! Releases a lock.

use quorate_core::registry;

use super::replies::DoneDoc;
use crate::cluster::Call;
use crate::declaration::prelude::*;
use crate::protocol::properties::{KeyChange, Resources};

pub(super) const DECLARATION: Declaration = declare::<Release>();

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Release {
    pub name: Blob,
    pub token: u64,
}

impl Operation for Release {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "release";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change()
            .pipelined()
            .on_any_registry()
            .of_lock("release name", &self.name, KeyChange::Clear)
            .naming(Resources::key(&self.name))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let call = Call::new(context).about(&self.name);
        let release = registry::Command::Release { name: self.name.0.into(), token: self.token };
        replies.send(DoneDoc::try_from(call.change(release).await?)?).await
    }
}
