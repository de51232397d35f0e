//! `quorate dns connect`

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use quorate_app_host::secrets::Secrets;
use quorate_core::procedures::dns::Records;
use quorate_platform::sys::{self, IsTerminal};
use quorate_runtime_tokio::node::cluster::Read;
use tokio::time::{Instant, sleep};

use super::status::load;
use crate::app::{Apps, POLL_INTERVAL, WAIT_MAX};
use crate::client::input;
use crate::declaration::prelude::*;
use crate::dns::provider::{Provider, SecretText};
use crate::dns::setting::{self, SECRET, Setting};
use crate::dns::status::{DnsDoc, DnsServerState, Lookups};
use crate::operations::secret::prompt_for_value;

pub(super) const DECLARATION: Declaration = declare::<ConnectDns>()
    .commands(&[runs::<ConnectArgs>("dns connect", EXAMPLES)])
    .routes(&[put("/v1/dns", "connectDns", Permission::Owner)
        .summary("Connect a DNS provider, and wait for the first publication")
        .sends(|it| Ok(it.body::<ConnectDns>()?.into()))
        .accepts(of::<ConnectDns>)]);

const EXAMPLES: &[&str] = &[
    "# Type the API token at a prompt",
    "quorate dns connect cloudflare",
    "quorate dns connect hetzner --floating-ip 203.0.113.9 < token.txt",
    "quorate dns connect --command update-dns.sh --token-file token.txt",
];

/// With its JSON's escapes, a script of this size still fits into a secret.
const MAX_SCRIPT_BYTES: usize = 24 << 10;
const MAX_TOKEN_BYTES: usize = 4 << 10;
const MAX_REPLACED: usize = 32;

/// A provider to connect, in place of any other.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ConnectDns {
    provider: Provider,
    /// Whether to publish private addresses too.
    #[serde(default)]
    allow_private: bool,
    /// Addresses of former servers that the cluster has not known.
    #[serde(default)]
    replaces: Vec<IpAddr>,
}

impl Operation for ConnectDns {
    const FAMILY: Family = Family::App;
    const NAME: &str = "connect_dns";
    type Reply = DnsDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("connect dns", self.provider.name())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DnsDoc>) -> Result<(), Failure> {
        let (apps, node) = (Apps::new(context), &context.handles.node);
        let ConnectDns { provider, allow_private, replaces } = self;
        let name = provider.name();
        let mesh = setting::mesh(node).await.map_err(|error| apps.failed(name, &error))?;
        let setting = Setting { provider, allow_private, replaces, mesh };
        let value = serde_json::to_vec(&setting).expect("a setting is serializable");
        if setting.replaces.len() > MAX_REPLACED || value.len() > quorate_secrets::MAX_VALUE_BYTES {
            return Err(Failure::usage(format!(
                "a connection has at most {MAX_REPLACED} replaced addresses, and a script of {MAX_SCRIPT_BYTES} bytes"
            )));
        }

        check_cluster(&apps, &setting).await?;
        let checked = setting.provider.check().await;
        checked.map_err(|why| Failure::failed(format!("nothing was connected, because {why}")))?;
        let stored = Secrets::new(node).set(SECRET, &value.into()).await;
        stored.map_err(|error| Failure::failed(error.to_string()))?;

        let doc = await_outcome(&apps, setting.rules().needs_names).await?;
        let is_well = doc.is_published || (doc.error.is_none() && !doc.addresses.is_empty());
        replies.send(doc).await?;
        is_well.then_some(()).ok_or_else(|| {
            Failure::failed(
                "it is connected, but has published nothing, and the cluster keeps trying: see `quorate dns status`",
            )
        })
    }
}

/// Refuses a connection that could never publish.
async fn check_cluster(apps: &Apps<'_>, setting: &Setting) -> Result<(), Failure> {
    if !apps.handles.running {
        return Err(Failure::refused("the node is not running: start it first"));
    }
    if matches!(setting.provider, Provider::Command { .. }) && apps.handles.apps.is_none() {
        return Err(Failure::refused(
            "only nodes that run applications run the command: connect it through one of those",
        ));
    }

    let records = Records::load(apps.registry.cluster(), Read::Linearizable).await;
    let ledger = records.map_err(|error| apps.failed("the servers' addresses", &error))?.ledger;
    let rules = setting.rules();
    if ledger.servers.values().flat_map(|it| it.addresses()).any(|it| rules.allow(*it)) {
        return Ok(());
    }
    Err(Failure::refused(
        "no server with an ingress knows a public address: give each its own with `quorate dns address SERVER \
         ADDRESS`. For names that are used only in a private network, pass --allow-private",
    ))
}

/// Waits until the first attempt has ended, or there turns out to be nothing to attempt.
async fn await_outcome(apps: &Apps<'_>, needs_names: bool) -> Result<DnsDoc, Failure> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        sleep(POLL_INTERVAL.1).await;
        let doc = load(apps, Lookups::Recorded).await?;
        let is_decided = doc.servers.iter().all(|it| it.state != DnsServerState::Unknown);
        let is_idle = doc.addresses.is_empty() || (needs_names && doc.names.is_empty());
        let has_ended = doc.is_published || doc.error.is_some() || (is_decided && is_idle);
        if has_ended || Instant::now() >= deadline {
            return Ok(doc);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Service {
    Cloudflare,
    Hetzner,
}

/// Keep the host names pointing at the servers that work, through a provider's API or a script
#[derive(Args)]
struct ConnectArgs {
    /// Cloudflare's DNS, or a floating IP at Hetzner. The token is read at a prompt or from standard input
    #[arg(value_enum, required_unless_present = "command")]
    provider: Option<Service>,
    /// A script that a server runs with `DNS_NAMES` and `DNS_ADDRESSES`; the cluster keeps a copy
    #[arg(long, value_name = "FILE", conflicts_with_all = ["provider", "floating_ip", "api_url"])]
    command: Option<PathBuf>,
    /// Read the token from this file. A script receives it in `DNS_TOKEN`
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// For hetzner: the address to move, which each server must have in its network settings
    #[arg(long, value_name = "ADDRESS")]
    floating_ip: Option<IpAddr>,
    /// Take the names that lead to this address of a lost server, as after a restore; repeatable
    #[arg(long, value_name = "ADDRESS")]
    replaces: Vec<IpAddr>,
    /// Publish private addresses too, for names that are used only in that network
    #[arg(long)]
    allow_private: bool,
    /// Reach the provider's API at this URL, such as a gateway's
    #[arg(long, value_name = "URL")]
    api_url: Option<String>,
}

impl Command for ConnectArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let ConnectArgs { token_file, api_url, allow_private, replaces, .. } = self;
        let token = || read_token(token_file.as_deref());
        let provider = match (self.provider, self.floating_ip, self.command) {
            (Some(Service::Cloudflare), None, _) => {
                Provider::Cloudflare { token: token()?, api_url }
            }
            (Some(Service::Hetzner), Some(floating_ip), _) => {
                Provider::Hetzner { token: token()?, floating_ip, api_url }
            }
            (None, _, Some(file)) => Provider::Command {
                script: text(input::read(&file, MAX_SCRIPT_BYTES as u64)?, "the script")?,
                token: token_file.is_some().then(token).transpose()?,
            },
            _ => return Err(Failure::usage("hetzner needs --floating-ip, and only it takes that")),
        };
        client.ask(ConnectDns { provider, allow_private, replaces }).await
    }
}

fn read_token(file: Option<&Path>) -> Result<SecretText, Failure> {
    let bytes = match file {
        None if sys::stdin().is_terminal() => prompt_for_value("the API token")
            .map_err(|error| input::unreadable(Path::new("the terminal"), &error))?,
        file => input::read_secret(file.unwrap_or(Path::new("-")), MAX_TOKEN_BYTES as u64)?,
    };
    text(bytes.trim_ascii().to_vec(), "the token")
}

fn text(bytes: Vec<u8>, what: &str) -> Result<SecretText, Failure> {
    let text = String::from_utf8(bytes).ok().filter(|it| !it.is_empty() && !it.contains('\0'));
    text.map(SecretText).ok_or_else(|| Failure::usage(format!("{what} is empty, or is not text")))
}
