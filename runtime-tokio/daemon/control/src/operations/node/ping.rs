//! Checks whether the node is responding.

use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Ping>();

/// Does nothing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Ping;

impl Operation for Ping {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "ping";
    type Reply = Nothing;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, _: Context<'_>, _: &Replies<Nothing>) -> Result<(), Failure> {
        Ok(())
    }
}
