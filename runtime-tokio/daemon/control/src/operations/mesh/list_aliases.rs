//! `quorate name` without arguments, and the aliases that other commands print.

use super::alias::NameDoc;
use crate::client::text::show_names;
use crate::declaration::prelude::*;
use crate::protocol::Code;
use crate::session::Session;
use crate::{names, stores};

pub(super) const DECLARATION: Declaration =
    declare::<ListAliases>().routes(&[get("/v1/aliases", "listAliases", Permission::ReadAll)
        .summary("List the aliases of nodes and maintainers")
        .lists(|_| Ok(ListAliases.into()))]);

/// Lists the aliases of nodes and maintainers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListAliases;

impl Operation for ListAliases {
    const FAMILY: Family = Family::Names;
    const NAME: &str = "list";
    type Reply = NameDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<NameDoc>) -> Result<(), Failure> {
        let handles = context.handles;
        // Many commands ask this first.
        stores::check_disk(handles).await?;

        for (who, name) in names::all(handles.first.as_ref().unwrap_or(&handles.node)).await? {
            replies.send(NameDoc { who, name }).await?;
        }
        Ok(())
    }
}

/// Loads the node's aliases so that they are printed next to ids. Only an unreachable node is an error,
/// since ids can be printed without them.
pub async fn load_aliases(session: &mut Session) -> Result<(), Failure> {
    match session.all::<NameDoc>(ListAliases).await {
        Ok(aliases) => show_names(aliases.into_iter().map(|alias| (alias.who, alias.name))),
        Err(failure) if failure.code == Code::Unreachable => return Err(failure),
        Err(_) => {}
    }
    Ok(())
}
