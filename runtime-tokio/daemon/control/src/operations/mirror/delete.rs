//! `quorate mirror delete`: deletes this node's own store from its mirrors, or evicts another owner's store from this
//! mirror.

use std::io::{self, Write};

use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::mirror::accounting::MirroredStore;
use quorate_core::mirror::{Command, Entitled, Mirror as Machine};
use quorate_runtime_tokio::mirror::Mirror;

use super::hosting::{mirroring, own_mirror, with_accounting};
use super::leases::{RESPONSE_TIMEOUT, resolve_mirror};
use crate::client::text::short;
use crate::declaration::prelude::*;
use crate::ids::check_prefix_length;
use crate::mirror::matching_sides;
use crate::protocol::properties::Confirmation;

pub(super) const DECLARATION: Declaration = declare::<Delete>()
    .commands(&[sends::<Delete>("mirror delete", EXAMPLES)])
    .routes(&[delete("/v1/mirrors/stores/{id}", "leaveMirrors", Permission::Owner)
        .summary("Delete this node's store from its mirrors")
        .lists(|it| Ok(Delete { store: it.segment, mirror: None }.into()))
        .confirmed()]);

const EXAMPLES: &[&str] = &["quorate mirror delete 6dd2b5d9a3 --at 27aab1eee5"];

/// Have the mirrors evict this node's store; on a mirror, delete a hosted store (its owner may
/// upload it again)
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Delete {
    /// The store's id, or at least its first eight digits
    #[arg(id = "kept", value_name = "STORE")]
    pub store: String,
    /// Delete the store only from this mirror
    #[arg(long = "at", value_name = "MIRROR")]
    pub mirror: Option<String>,
}

impl Operation for Delete {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "delete";
    type Reply = DeletedDoc;

    fn properties(&self) -> Properties<'_> {
        change()
            .audited("delete mirrored store", &self.store)
            .confirmed(Confirmation::AboutId("Delete the mirrored store {}?", &self.store))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DeletedDoc>) -> Result<(), Failure> {
        let (handles, mirror) = (context.handles, mirroring(context.handles)?);
        let Delete { store, mirror: named } = self;
        let own = handles.node.status().await?.founding;
        let own = own.map(|founding| founding.store().to_string());
        let wanted = store.to_ascii_lowercase();
        let held = |machine: &Machine| {
            let stores =
                machine.accounting().into_iter().flat_map(|accounting| accounting.stores());
            stores.map(|(store, _)| *store).collect::<Vec<Hash>>()
        };
        let held = mirror.look(held).await?;
        let here: Vec<Hash> =
            held.into_iter().filter(|store| store.to_string().starts_with(&wanted)).collect();
        let own = own.filter(|own| own.starts_with(&wanted));
        if wanted.is_empty() || here.len() + usize::from(own.is_some()) > 1 {
            let message = format!("more than one store has an id that begins with `{store}`");
            return Err(Failure::usage(message));
        }

        if let Some(own) = own {
            check_prefix_length(&wanted, &own)?;
            let named = resolve_mirror(mirror, named.as_deref()).await?;
            leave(mirror, named).await?;
            let mirror = named.map(|named| named.to_string());
            return replies.send(DeletedDoc { store: own, mirror, returns: Vec::new() }).await;
        }

        let mirror = own_mirror(handles).await?;
        let [found] = here[..] else {
            let message = format!("this mirror has no store whose id begins with `{store}`");
            return Err(Failure::not_found(message));
        };
        check_prefix_length(&wanted, &found)?;
        let returns = evict(mirror, found).await?;
        replies.send(DeletedDoc { store: found.to_string(), mirror: None, returns }).await
    }
}

/// Has one mirror, or all, delete this node's store.
async fn leave(mirror: &Mirror, named: Option<NodeId>) -> Result<(), Failure> {
    let query = move |machine: &Machine| {
        matching_sides(machine, named).map(|side| side.using.mirror).collect::<Vec<_>>()
    };
    for mirror_id in mirror.look(query).await? {
        mirror.command(Command::Leave(mirror_id)).await?;
    }

    let has_left =
        move |machine: &Machine| matching_sides(machine, named).next().is_none().then_some(());
    if mirror.until(RESPONSE_TIMEOUT, has_left).await?.is_none() {
        let message = "a mirror has not responded yet: it will be notified as soon as it is reachable; \
                 repeat this command to drop it without notifying it";
        return Err(Failure::unreachable(message));
    }
    Ok(())
}

/// Evicts a store from this mirror, and returns the owners that will upload it again.
async fn evict(mirror: &Mirror, store: Hash) -> Result<Vec<ReturnDoc>, Failure> {
    let returns = with_accounting(mirror, move |machine, accounting| {
        let owners = accounting.get(&store).into_iter().flat_map(MirroredStore::owners);
        let entitled = owners.filter_map(|(owner, _)| {
            let by = match machine.lets_in(&owner)? {
                Entitled::Member => Entitlement::Member,
                Entitled::Trusted => Entitlement::Trusted,
                Entitled::Token => Entitlement::Token,
            };
            Some(ReturnDoc { owner: owner.to_string(), by })
        });
        entitled.collect()
    });
    let returns = returns.await?;

    mirror.command(Command::Evict(store)).await?;
    mirror.look(|_| ()).await?;
    Ok(returns)
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeletedMirroredStore")]
pub struct DeletedDoc {
    store: String,
    mirror: Option<String>,
    #[serde(default)]
    returns: Vec<ReturnDoc>,
}

/// An owner that is still entitled to store a deleted store on this mirror, and will request it
/// again.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct ReturnDoc {
    owner: String,
    by: Entitlement,
}

/// Why a mirror admits an owner: it is a `member` of this mesh, is `trusted`, or may have a `token`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Entitlement {
    Member,
    Trusted,
    Token,
}

impl Document for DeletedDoc {
    const TAGS: Tags<'static> = Tags::answer("mirror", "deleted");
}

impl Show for DeletedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "deleted {}", short(&self.store))?;
        self.returns.iter().try_for_each(|owner| print_reupload_warning(out, owner))
    }
}

fn print_reupload_warning(out: &mut impl Write, owner: &ReturnDoc) -> io::Result<()> {
    let ReturnDoc { owner, by } = owner;
    let why = match by {
        Entitlement::Member => "it is a member of this mesh".to_owned(),
        Entitlement::Trusted => {
            format!("it is trusted; to end that, run `quorate mirror trust {owner} --remove`")
        }
        Entitlement::Token => format!(
            "it may have a token; to revoke that, run `quorate mirror token {owner} --revoke`"
        ),
    };
    writeln!(
        out,
        "{} will upload the store again, and the mirror will accept it: {why}",
        short(owner)
    )
}
