//! `quorate name WHO --remove`

use super::alias::resolve_subject;
use crate::declaration::prelude::*;
use crate::failures::node_failure;
use crate::names::NAMES;

pub(super) const DECLARATION: Declaration = declare::<RemoveAlias>().routes(&[delete(
    "/v1/aliases/{who}",
    "removeAlias",
    Permission::Owner,
)
.summary("Remove an alias")
.derived::<RemoveAlias>()]);

/// Removes the alias of a node or a maintainer.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RemoveAlias {
    pub(super) who: String,
}

impl Operation for RemoveAlias {
    const FAMILY: Family = Family::Names;
    const NAME: &str = "take";
    type Reply = Nothing;

    fn properties(&self) -> Properties<'_> {
        store_write().audited("take name", &self.who)
    }

    async fn run(self, context: Context<'_>, _: &Replies<Nothing>) -> Result<(), Failure> {
        let node = &context.handles.node;
        let key = format!("{NAMES}{}", resolve_subject(node, &self.who).await?);
        node.delete(key.as_bytes()).await.map(drop).map_err(node_failure)
    }
}
