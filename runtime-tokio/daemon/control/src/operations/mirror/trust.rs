//! `quorate mirror trust`

use std::io::{self, Write};

use quorate_core::machine::NodeId;
use quorate_core::mirror::accounting::{self, MAX_TRUSTED};
use quorate_core::mirror::{Command as MirrorCommand, Mirror as Machine};
use quorate_runtime_tokio::mirror::Mirror;

use super::hosting::{own_mirror, resolve_owner, shared_by, with_accounting};
use super::print::print_still_admitted;
use crate::client::text::short;
use crate::declaration::prelude::*;
use crate::ids::full_id;
use crate::mirror::parse_quota;

pub(super) const DECLARATION: Declaration =
    declare::<SetTrust>().commands(&[runs::<TrustArgs>("mirror trust", EXAMPLES)]).routes(&[
        put("/v1/mirror/owners/{node}", "trustOwner", Permission::Owner)
            .summary("Allow a node to keep stores on this mirror")
            .sends(from_body)
            .accepts(of::<Trust>),
        delete("/v1/mirror/owners/{node}", "distrustOwner", Permission::Owner)
            .summary("Stop trusting a node")
            .sends(
                |it| Ok(SetTrust { node: it.segment, quota_bytes: None, trusted: false }.into()),
            ),
    ]);

const EXAMPLES: &[&str] = &[r#"quorate mirror trust "$OWNER_ID" --quota 2GB"#];

/// Grants or revokes a node's permission to keep stores on this mirror.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SetTrust {
    node: String,
    quota_bytes: Option<u64>,
    trusted: bool,
}

impl Operation for SetTrust {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "trust";
    type Reply = TrustedDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited(if self.trusted { "trust owner" } else { "distrust owner" }, &self.node)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<TrustedDoc>) -> Result<(), Failure> {
        let SetTrust { node, quota_bytes, trusted: wanted } = self;
        let mirror = own_mirror(context.handles).await?;
        let node = match wanted {
            true => full_id(&node)?,
            false => resolve_owner(context.handles, mirror, &node).await?,
        };
        check_quota(mirror, node, quota_bytes.filter(|_| wanted)).await?;

        let trust = wanted.then_some(accounting::Trust { quota_bytes });
        mirror.command(MirrorCommand::Trust { node, trust }).await?;
        let query = move |machine: &Machine| {
            machine.accounting().is_some_and(|accounting| accounting.trusted().contains_key(&node))
        };
        let trusted = mirror.look(query).await?;
        if wanted && !trusted {
            let message = format!("the limit of {MAX_TRUSTED} trusted nodes has been reached");
            return Err(Failure::refused(message));
        }

        let shared_by = shared_by(mirror, node).await?;
        replies.send(TrustedDoc { node: node.to_string(), trusted, shared_by }).await
    }
}

/// Checks that the mirror can reserve `quota_bytes` for `node` in addition to the quotas reserved
/// for other owners.
async fn check_quota(
    mirror: &Mirror,
    node: NodeId,
    quota_bytes: Option<u64>,
) -> Result<(), Failure> {
    let Some(wanted) = quota_bytes else { return Ok(()) };
    let (left, all) = with_accounting(mirror, move |_, accounting| {
        // No quota is reserved for an owner until it has a store on this mirror.
        let has = accounting.account(&node).map(|account| account.quota_bytes);
        let others = has.map_or(0, |has| accounting.reserved_bytes() - has);
        let all = accounting.terms().quota_bytes;
        (all.saturating_sub(others), all)
    })
    .await?;
    if wanted <= left {
        return Ok(());
    }
    let message = format!(
        "cannot reserve {wanted} bytes: of the total quota of {all}, only {left} are available for {}",
        node.short()
    );
    Err(Failure::refused(message))
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "OwnerTrust")]
struct TrustedDoc {
    node: String,
    trusted: bool,
    /// Another mirror of the bucket that admits the node, so that this one does too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shared_by: Option<String>,
}

impl Document for TrustedDoc {
    const TAGS: Tags<'static> = Tags::answer("mirror", "trusted");
}

impl Show for TrustedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let node = short(&self.node);
        if self.trusted {
            return writeln!(out, "{node} is trusted to keep stores on this mirror");
        }
        writeln!(out, "{node} is no longer trusted on this mirror")?;
        print_still_admitted(out, self.shared_by.as_deref())
    }
}

/// Allow a node to keep stores on this mirror; members of the mirror's mesh always can
#[derive(Debug, Args)]
struct TrustArgs {
    /// The node's id, as printed by `quorate id` on that node
    #[arg(value_name = "NODE-ID")]
    node: String,
    /// The node's quota, such as 500MB
    #[arg(long, value_name = "SIZE", value_parser = parse_quota)]
    quota: Option<u64>,
    /// Stop trusting the node; its stores remain until their leases expire
    #[arg(long, conflicts_with = "quota")]
    remove: bool,
}

impl Command for TrustArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let TrustArgs { node, quota, remove } = self;
        client.ask(SetTrust { node, quota_bytes: quota, trusted: !remove }).await
    }
}

/// The terms of an owner on this mirror.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Trust {
    quota_bytes: Option<u64>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let Trust { quota_bytes } = input.body()?;
    Ok(SetTrust { node: input.segment, quota_bytes, trusted: true }.into())
}
