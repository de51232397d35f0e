//! What `quorate dev partition` and `quorate dev heal` ask of a node.

use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Isolate>();

/// Cuts the node off from its peers, or reconnects it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Isolate {
    pub isolated: bool,
}

impl Operation for Isolate {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "isolate";
    type Reply = Nothing;

    fn properties(&self) -> Properties<'_> {
        change().online().audited(if self.isolated { "isolate node" } else { "reconnect node" }, "")
    }

    async fn run(self, context: Context<'_>, _: &Replies<Nothing>) -> Result<(), Failure> {
        let handles = context.handles;
        handles.joining.iter().for_each(|joining| joining.streams().isolate(self.isolated));

        if !self.isolated {
            for contact in handles.node.contacts().await? {
                // Unblocking also resets the pause between connection attempts.
                handles.node.block(contact.node, false).await?;
            }
        }
        Ok(())
    }
}
