//! Takes a lock, or queues for it. `quorate leader` and `quorate lock` begin with this.

use std::io::{self, Write};

use quorate_core::registry;

use crate::cluster::{Call, unexpected_reply};
use crate::declaration::prelude::*;
use crate::protocol::properties::{KeyChange, Resources};

pub(super) const DECLARATION: Declaration = declare::<Campaign>();

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Campaign {
    pub name: Blob,
    pub lease: u64,
    pub priority: u8,
    pub value: Blob,
}

impl Operation for Campaign {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "campaign";
    type Reply = CampaignReply;

    fn properties(&self) -> Properties<'_> {
        change()
            .pipelined()
            .on_any_registry()
            .of_lock("campaign for name", &self.name, KeyChange::Set)
            .naming(Resources::key(&self.name).with_lease(self.lease))
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<CampaignReply>,
    ) -> Result<(), Failure> {
        let Campaign { name, lease, priority, value } = self;
        let call = Call::new(context).about(&name);

        let (name, value) = (name.0.into(), value.0.into());
        match call.change(registry::Command::Campaign { name, lease, priority, value }).await? {
            registry::Reply::Held { token } => replies.send(HeldDoc { token }).await,
            registry::Reply::Queued { revision, before, token } => {
                replies.send(QueuedDoc { revision, before, token }).await
            }
            _ => Err(unexpected_reply()),
        }
    }
}

one_of! {
    pub enum CampaignReply {
        Held(HeldDoc),
        Queued(QueuedDoc),
    }
}

/// The lock was granted to the lease, with this fencing token.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HeldLock")]
pub struct HeldDoc {
    pub token: u64,
}

impl Document for HeldDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "held");
}

impl Show for HeldDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "acquired, token {}", self.token)
    }
}

/// The lock has another holder, so the candidate was queued. A watch from the next revision
/// reports when the lock is granted.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "QueuedCandidate")]
pub struct QueuedDoc {
    pub revision: u64,
    pub before: u32,
    pub token: u64,
}

impl Document for QueuedDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "queued");
}

impl Show for QueuedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let QueuedDoc { before, token, .. } = self;
        writeln!(out, "queued behind {before} other candidates; the holder's token is {token}")
    }
}
