//! Takes a candidate out of a lock's queue.

use quorate_core::registry;

use super::replies::DoneDoc;
use crate::cluster::Call;
use crate::declaration::prelude::*;
use crate::protocol::properties::{KeyChange, Resources};

pub(super) const DECLARATION: Declaration = declare::<Withdraw>();

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Withdraw {
    pub name: Blob,
    pub lease: u64,
}

impl Operation for Withdraw {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "withdraw";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change()
            .pipelined()
            .on_any_registry()
            .of_lock("withdraw from name", &self.name, KeyChange::Clear)
            .naming(Resources::key(&self.name).with_lease(self.lease))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let call = Call::new(context).about(&self.name);
        let withdraw = registry::Command::Withdraw { name: self.name.0.into(), lease: self.lease };
        replies.send(DoneDoc::try_from(call.change(withdraw).await?)?).await
    }
}
