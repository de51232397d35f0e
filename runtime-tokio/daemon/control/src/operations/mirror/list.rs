//! `quorate mirror list`

use super::hosting::mirroring;
use crate::declaration::prelude::*;
use crate::mirror::in_use;
use crate::protocol::mirror::SideDoc;

pub(super) const DECLARATION: Declaration = declare::<List>()
    .commands(&[sends::<List>("mirror list", &["quorate mirror list"])])
    .routes(&[get("/v1/mirrors", "listMirrors", Permission::ReadAll)
        .summary("List the mirrors that host this node's store")
        .lists(|_| Ok(List.into()))]);

/// List the mirrors that host this node's store
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub struct List;

impl Operation for List {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "list";
    type Reply = SideDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<SideDoc>) -> Result<(), Failure> {
        for side in in_use(context.handles, mirroring(context.handles)?).await? {
            replies.send(side).await?;
        }
        Ok(())
    }
}
