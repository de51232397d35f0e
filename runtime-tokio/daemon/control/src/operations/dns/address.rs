//! `quorate dns address`

use std::net::IpAddr;

use quorate_core::apps::values::Id;
use quorate_core::procedures::dns::give_addresses;

use super::status::load;
use crate::app::Apps;
use crate::declaration::prelude::*;
use crate::dns::site::is_usable;
use crate::dns::status::{DnsDoc, Lookups};
use crate::nodes::resolve_target;

pub(super) const DECLARATION: Declaration = declare::<GiveAddresses>()
    .commands(&[sends::<GiveAddresses>("dns address", EXAMPLES)])
    .routes(&[post("/v1/dns/addresses", "setDnsAddresses", Permission::Owner)
        .summary("Set the addresses at which visitors reach a server")
        .sends(|it| Ok(it.body::<GiveAddresses>()?.into()))
        .accepts(of::<GiveAddresses>)]);

const EXAMPLES: &[&str] = &[
    "quorate dns address ada 203.0.113.1 2001:db8::1",
    "# Use the address that the server finds itself again",
    "quorate dns address ada",
];

/// Maximum number of addresses of one server.
const MAX_ADDRESSES: usize = 4;

/// Say at which addresses visitors reach a server, as behind NAT or with IPv6
#[derive(Clone, Debug, Args, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct GiveAddresses {
    /// The server's name or ID
    node: String,
    /// All its addresses [default: that of its ingress, or else the one that it advertises]
    #[arg(value_name = "ADDRESS")]
    #[serde(default)]
    addresses: Vec<IpAddr>,
}

impl Operation for GiveAddresses {
    const FAMILY: Family = Family::App;
    const NAME: &str = "set_dns_addresses";
    type Reply = DnsDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("set dns addresses", self.node.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DnsDoc>) -> Result<(), Failure> {
        let addresses = Vec::from_iter(self.addresses.iter().map(IpAddr::to_canonical));
        if let Some(address) = addresses.iter().find(|it| !is_usable(it)) {
            return Err(Failure::usage(format!("no visitor can reach a server at {address}")));
        }
        if addresses.len() > MAX_ADDRESSES {
            return Err(Failure::usage(format!("a server has at most {MAX_ADDRESSES} addresses")));
        }

        let apps = Apps::new(context);
        let node = resolve_target(&context.handles.node, &self.node).await?;
        if !apps.view().await?.deployments().ingress.contains_key(&node) {
            let message = format!("{} has no ingress: start it with --ingress", self.node);
            return Err(Failure::refused(message));
        }
        let given = give_addresses(&apps.registry, Id(node), &addresses).await;
        given.map_err(|error| apps.failed(&self.node, &error))?;
        replies.send(load(&apps, Lookups::Recorded).await?).await
    }
}
