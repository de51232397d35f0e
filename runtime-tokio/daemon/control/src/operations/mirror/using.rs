//! `quorate mirror use`

use std::ops::Not;

use quorate_core::machine::{NodeId, bug};
use quorate_core::membership::State;
use quorate_core::mirror::accounting::Refusal;
use quorate_core::mirror::statement::Signed;
use quorate_core::mirror::{Command, MAX_MIRRORS, Mirror as Machine, Side, Using};
use quorate_core::store::Change;
use quorate_core::ticket::TicketError;
use quorate_runtime_tokio::mirror::Mirror;

use super::hosting::mirroring;
use super::leases::RESPONSE_TIMEOUT;
use super::selection::{allow_plaintext, check_encrypted, default_selection, selected, selection};
use crate::declaration::prelude::*;
use crate::failures::write_failure;
use crate::handles::NodeHandles;
use crate::ids::full_id;
use crate::mirror::{matching_sides, recovery, sides};
use crate::protocol::mirror::SideDoc;

pub(super) const DECLARATION: Declaration = declare::<Use>()
    .commands(&[sends::<Use>("mirror use", EXAMPLES)])
    .routes(&[post("/v1/mirrors", "useMirror", Permission::Owner)
        .summary("Replicate this node's store to a mirror")
        .lists(from_body)
        .accepts(of::<UseMirror>)]);

const EXAMPLES: &[&str] = &[
    r#"quorate mirror use "$MIRROR_ID@mirror.example.org:4470""#,
    r#"quorate mirror use "$MIRROR_TOKEN""#,
];

/// Replicate this node's encrypted stores and their blobs to a mirror
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Use {
    /// A mirror token, or the mirror's address as ID@HOST:PORT
    #[arg(value_name = "MIRROR")]
    mirror: String,
    /// Eviction priority among your stores on that mirror: the lowest is evicted first, and of
    /// equal ones the least recently used
    #[arg(long, default_value_t = 0)]
    priority: u8,
    /// The other stores to replicate, each with an optional priority; `main` alone selects none
    /// [default: as before, or all for a new mirror]
    #[arg(long, value_name = "NAME[=PRIORITY]", value_delimiter = ',')]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    stores: Vec<String>,
    /// Replicate all stores, including future ones
    #[arg(long)]
    #[serde(default, skip_serializing_if = "Not::not")]
    all_stores: bool,
    /// Let the mirror read the stores, or the earlier writes, that are not encrypted
    #[arg(long)]
    #[serde(default, skip_serializing_if = "Not::not")]
    plaintext: bool,
}

impl Operation for Use {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "use";
    type Reply = SideDoc;

    fn properties(&self) -> Properties<'_> {
        // The caller may have given a mirror token instead of an address.
        change().audited("use mirror", self.mirror.split_once('@').map_or("", |(id, _)| id))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<SideDoc>) -> Result<(), Failure> {
        let (handles, mirror) = (context.handles, mirroring(context.handles)?);
        let id = self.start(handles, mirror).await?;
        await_receipts(handles, mirror, id).await?;

        for side in sides(handles, mirror, Some(id)).await? {
            replies.send(side).await?;
        }
        Ok(())
    }
}

impl Use {
    /// Starts using the mirror, and returns its id.
    async fn start(&self, handles: &NodeHandles, mirror: &Mirror) -> Result<NodeId, Failure> {
        let chosen = selection(handles, &self.stores, self.all_stores)?;
        let (id, address, token) = parse_mirror(&self.mirror)?;
        let saved =
            move |machine: &Machine| matching_sides(machine, Some(id)).next()?.using.token.clone();
        let saved = mirror.look(saved).await?;
        bug!(mirror_token_is_dropped => let saved = None);
        let token = token.or(saved);

        let mut selection = chosen.unwrap_or(default_selection(mirror, id).await?);
        let is_recovering = recovery::rejoin(handles, id, &address).await?;
        if self.plaintext {
            allow_plaintext(handles, &mut selection);
        } else if !is_recovering {
            check_encrypted(handles, &selection).await?;
        }
        admit(handles, mirror, id).await?;

        let using = Using { mirror: id, address, token, priority: self.priority, leaving: false };
        mirror.command(Command::Use(Box::new(using))).await?;
        mirror.command(Command::Select { mirror: id, stores: selection }).await?;
        Ok(id)
    }
}

/// Returns the id and the address in a mirror token or in `ID@HOST:PORT`, and the token if it is one.
fn parse_mirror(named: &str) -> Result<(NodeId, String, Option<Signed>), Failure> {
    match named.parse::<Signed>() {
        Ok(signed) => {
            let token =
                signed.token().ok_or_else(|| Failure::usage("that is not a valid mirror token"))?;
            Ok((token.mirror, token.address.clone(), Some(signed.clone())))
        }
        Err(TicketError::NotATicket) => {
            let (id, address) = named.split_once('@').ok_or_else(|| {
                Failure::usage(format!("`{named}` is neither a mirror token nor a mirror address of the form ID@HOST:PORT"))
            })?;
            let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
            if port.is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
                return Err(Failure::usage(format!(
                    "`{address}` is not an address of the form HOST:PORT"
                )));
            }
            Ok((full_id(id)?, address.to_owned(), None))
        }
        Err(TicketError::Damaged) => {
            Err(Failure::usage("the token is incomplete or mistyped: copy it again in full"))
        }
        Err(error) => Err(Failure::usage(error.to_string())),
    }
}

/// Checks that the node `id` can become a mirror of this store, and readmits it if it was removed.
async fn admit(handles: &NodeHandles, mirror: &Mirror, id: NodeId) -> Result<(), Failure> {
    let query = move |machine: &Machine| {
        machine.sides().any(|side| side.using.mirror == id) || machine.sides().count() < MAX_MIRRORS
    };
    if !mirror.look(query).await? {
        let message = format!("the limit of {MAX_MIRRORS} mirrors in use has been reached");
        return Err(Failure::refused(message));
    }

    match handles.node.standing(id).await? {
        Some(State::Active) => {
            let message = format!("{}: {}", id.short(), Refusal::Member);
            return Err(Failure::refused(message));
        }
        Some(State::Removed) => {
            // A removed mirror stays removed until it is explicitly readmitted, which this command
            // does.
            let admitted = handles.node.write(vec![Change::Mirror { node: id }]).await;
            admitted.map_err(|error| write_failure(handles, error))?;
        }
        _ => {}
    }
    Ok(())
}

/// Waits until a mirror has answered the request for the main store, and briefly for the others.
async fn await_receipts(handles: &NodeHandles, mirror: &Mirror, id: NodeId) -> Result<(), Failure> {
    let is_answered = |side: &Side| side.until.is_some() || side.refusal.is_some();
    let answered = mirror.until(RESPONSE_TIMEOUT, move |machine| {
        let side = machine.sides().find(|side| side.using.mirror == id)?;
        is_answered(side).then(|| (machine.selection(&id), side.refusal))
    });
    match answered.await? {
        Some((selection, None)) => {
            let wanted = selected(handles, &selection).len();
            let all = mirror.until(RESPONSE_TIMEOUT / 4, move |machine| {
                let sides = machine.secondary_sides().map(|(_, side)| side);
                let sides = sides.filter(|side| side.using.mirror == id && !side.using.leaving);
                (sides.filter(|side| is_answered(side)).count() == wanted).then_some(())
            });
            all.await.map(drop).map_err(Failure::from)
        }
        Some((_, Some(reason))) => {
            let message = format!("{}: {reason}; the request is retried periodically", id.short());
            Err(Failure::refused(message))
        }
        None => {
            let message = format!(
                "{} did not respond; the request is sent as soon as it is reachable. A mirror also \
                 ignores a key that has been rotated since it was saved: use the latest `identity.key`",
                id.short()
            );
            Err(Failure::unreachable(message))
        }
    }
}

/// A mirror for this store.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct UseMirror {
    /// A mirror token, or `ID@HOST:PORT`.
    mirror: String,
    #[serde(default)]
    priority: u8,
    /// The secondary stores to mirror, as `NAME` or `NAME=PRIORITY`. By default, the earlier choice, or else all.
    #[serde(default)]
    stores: Vec<String>,
    /// Whether to mirror all stores, including future ones.
    #[serde(default)]
    all_stores: bool,
    /// Whether the mirror may get data that is not encrypted.
    #[serde(default)]
    plaintext: bool,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let UseMirror { mirror, priority, stores, all_stores, plaintext } = input.body()?;
    Ok(Use { mirror, priority, stores, all_stores, plaintext }.into())
}
