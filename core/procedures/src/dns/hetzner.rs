//! Keeps one floating IP of Hetzner Cloud on a server that works.
//!
//! It moves only when its server no longer serves, and is never taken from a server outside the cluster.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};

use super::api::{Api, MAX_PAGES, ProviderError, call};
use super::ledger::Plan;

/// The address of the API.
pub const URL: &str = "https://api.hetzner.cloud/v1";
const ERROR_AT: &str = "/error";
/// The interval at which an action is polled, and how often.
const POLL_MS: u64 = 1_000;
const MAX_POLLS: u32 = 30;

#[derive(Deserialize)]
struct FloatingIp {
    id: u64,
    ip: String,
    server: Option<u64>,
}

#[derive(Deserialize)]
struct Machine {
    id: u64,
    name: String,
    public_net: PublicNet,
    #[serde(default)]
    private_net: Vec<Address>,
}

#[derive(Deserialize)]
struct PublicNet {
    ipv4: Option<Address>,
    ipv6: Option<Address>,
}

#[derive(Deserialize)]
struct Address {
    ip: String,
}

#[derive(Deserialize)]
struct Acted {
    action: Action,
}

#[derive(Deserialize)]
struct Action {
    id: u64,
    status: String,
    #[serde(default)]
    error: Json,
}

impl Machine {
    fn has(&self, address: IpAddr) -> bool {
        let PublicNet { ipv4, ipv6 } = &self.public_net;
        ipv4.iter().chain(ipv6).chain(&self.private_net).any(|it| covers(&it.ip, address))
    }
}

/// The API gives an IPv4 address, or an IPv6 network of 64 bits.
fn covers(listed: &str, address: IpAddr) -> bool {
    match (listed.strip_suffix("/64").unwrap_or(listed).parse(), address) {
        (Ok(IpAddr::V6(network)), IpAddr::V6(address)) => {
            network.segments()[..4] == address.segments()[..4]
        }
        (listed, _) => listed == Ok(address),
    }
}

/// Checks that the token's project has the floating IP.
pub async fn check(api: &impl Api, floating: IpAddr) -> Result<(), ProviderError> {
    find(api, floating).await.map(drop)
}

/// Carries out a plan, and returns a note on where the floating IP is.
pub async fn publish(
    api: &impl Api,
    floating: IpAddr,
    plan: &Plan,
) -> Result<Vec<String>, ProviderError> {
    let FloatingIp { id, server: holder, .. } = find(api, floating).await?;
    let machines: Vec<Machine> = list(api, "servers").await?;
    // Two private networks of a project may use the same address, which then identifies no machine.
    let only_at = |address: &IpAddr| {
        let mut having = machines.iter().filter(|it| it.has(*address));
        having.next().filter(|_| having.next().is_none())
    };
    let serving = Vec::from_iter(plan.addresses.iter().filter_map(only_at));
    let note = |machine: &Machine| [format!("{floating} is on {}", machine.name)].into();
    if let Some(machine) = serving.iter().find(|it| Some(it.id) == holder) {
        return Ok(note(machine));
    }

    let is_withdrawn = plan.withdrawn.iter().filter_map(only_at).any(|it| Some(it.id) == holder);
    if let Some(holder) = holder.filter(|_| !is_withdrawn) {
        return Err(ProviderError::Unsuitable(format!(
            "{floating} is on the server {holder}, which is not known as one of this cluster: unassign it there"
        )));
    }
    let target = serving.first().ok_or_else(|| {
        let why = "the token's project has no server with the address of one that serves: see `quorate dns address`";
        ProviderError::Unsuitable(why.into())
    })?;

    let assign = || act(api, id, "assign", json!({ "server": target.id }));
    match assign().await {
        // Unassigning comes second, since a failure after it leaves the address without any server.
        Err(ProviderError::Refused { code, .. }) if code == "floating_ip_assigned" => {
            act(api, id, "unassign", json!({})).await?;
            assign().await?;
        }
        done => done?,
    }
    Ok(note(target))
}

async fn find(api: &impl Api, floating: IpAddr) -> Result<FloatingIp, ProviderError> {
    let all: Vec<FloatingIp> = list(api, "floating_ips").await?;
    all.into_iter().find(|it| covers(&it.ip, floating)).ok_or_else(|| {
        ProviderError::Unsuitable(format!("the token's project has no floating IP {floating}"))
    })
}

async fn list<T: DeserializeOwned>(api: &impl Api, kind: &str) -> Result<Vec<T>, ProviderError> {
    let mut all = Vec::new();
    for number in 1..=MAX_PAGES {
        let path = format!("/{kind}?per_page=50&page={number}");
        let page: Json = call(api, &path, None, ERROR_AT).await?;
        all.extend(Vec::<T>::deserialize(&page[kind]).map_err(|_| ProviderError::Malformed)?);
        if page["meta"]["pagination"]["next_page"].is_null() {
            return Ok(all);
        }
    }
    Err(ProviderError::TooLong)
}

/// Starts an action on a floating IP, and waits for its end.
async fn act(api: &impl Api, id: u64, verb: &str, body: Json) -> Result<(), ProviderError> {
    let path = format!("/floating_ips/{id}/actions/{verb}");
    let mut action = call::<Acted>(api, &path, Some(body), ERROR_AT).await?.action;
    for _ in 0..MAX_POLLS {
        if action.status != "running" {
            break;
        }
        api.sleep(POLL_MS).await;
        action =
            call::<Acted>(api, &format!("/actions/{}", action.id), None, ERROR_AT).await?.action;
    }

    if action.status == "success" {
        return Ok(());
    }
    let why = action.error["message"].as_str().unwrap_or("it has not ended");
    Err(ProviderError::Unanswered(format!("its action `{verb}` has not succeeded: {why}")))
}
