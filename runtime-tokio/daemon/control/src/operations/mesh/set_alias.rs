//! `quorate name`

use super::alias::{NameDoc, resolve_subject};
use super::list_aliases::ListAliases;
use super::remove_alias::RemoveAlias;
use crate::backup::take_over;
use crate::declaration::prelude::*;
use crate::ids::full_id;
use crate::names::{all, assign, validate};
use crate::nodes::check_not_removed;

pub(super) const DECLARATION: Declaration = declare::<SetAlias>()
    .commands(&[runs::<NameArgs>("name", EXAMPLES)])
    .routes(&[put("/v1/aliases/{who}", "setAlias", Permission::Owner)
        .summary("Set the alias of a node or a maintainer")
        .sends(from_body)
        .accepts(of::<Alias>)]);

const EXAMPLES: &[&str] = &[
    "quorate name 27aab1eee5 alpha",
    "quorate name 27aab1eee5 --remove",
    "# List all aliases",
    "quorate name",
];

/// Sets the alias of a node or a maintainer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SetAlias {
    who: String,
    name: String,
}

impl Operation for SetAlias {
    const FAMILY: Family = Family::Names;
    const NAME: &str = "give";
    type Reply = NameDoc;

    fn properties(&self) -> Properties<'_> {
        store_write().audited("name", &format!("{} {}", self.who, self.name))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<NameDoc>) -> Result<(), Failure> {
        let (handles, name) = (context.handles, self.name);
        let who = resolve_subject(&handles.node, &self.who).await?;
        validate(&name)?;
        if let Ok(id) = full_id(&who) {
            check_not_removed(&handles.node, id).await?;
        }

        for (other, of) in all(&handles.node).await? {
            if of == name && other != who && !take_over(handles, &other, &who).await? {
                let message = format!("`{name}` is already the name of {other}");
                return Err(Failure::refused(message));
            }
        }

        let changes = assign(&handles.node, &who, &name).await?;
        handles.node.write(changes).await?;
        replies.send(NameDoc { who, name }).await
    }
}

/// Set, remove or list the aliases of nodes and maintainers
#[derive(Args)]
#[command(override_usage = "quorate name [OPTIONS] [WHO (NAME | --remove)]")]
struct NameArgs {
    /// A node's id, or a maintainer's `npub`
    #[arg(requires = "given")]
    who: Option<String>,
    /// The alias: all members show it next to the id, and accept it in place of the id
    #[arg(group = "given")]
    name: Option<String>,
    /// Remove the alias
    #[arg(long, group = "given")]
    remove: bool,
}

impl Command for NameArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        match (self.who, self.name) {
            (None, _) => client.ask(ListAliases).await,
            (Some(who), Some(name)) => client.ask(SetAlias { who, name }).await,
            (Some(who), None) => client.ask(RemoveAlias { who }).await,
        }
    }
}

/// The alias of a node or a maintainer.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Alias {
    name: String,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let Alias { name } = input.body()?;
    Ok(SetAlias { who: input.segment, name }.into())
}
