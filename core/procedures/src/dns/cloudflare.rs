//! Keeps the A and AAAA records of the host names in Cloudflare's DNS.
//!
//! A record is the cluster's if it has a served name and one of the cluster's addresses. No other is touched,
//! and a name that leads only elsewhere gets none: its site may not have moved here yet.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::iter::successors;
use core::net::IpAddr;

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value as Json, json};

use super::api::{Api, MAX_PAGES, ProviderError, call};
use super::ledger::Plan;

/// The address of the API.
pub const URL: &str = "https://api.cloudflare.com/client/v4";
/// The shortest TTL that every plan allows.
const TTL_S: u32 = 60;
/// The TTL `automatic`, which proxied records have.
const AUTOMATIC: u32 = 1;
const ERROR_AT: &str = "/errors/0";

#[derive(Deserialize)]
struct Page<T> {
    result: Vec<T>,
    result_info: PageInfo,
}

#[derive(Deserialize)]
struct PageInfo {
    total_pages: u64,
}

#[derive(Deserialize)]
struct Zone {
    id: String,
    name: String,
    status: String,
}

#[derive(Deserialize)]
struct Record {
    id: String,
    name: String,
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    content: String,
    ttl: u32,
    #[serde(default)]
    proxied: bool,
}

impl Record {
    fn address(&self) -> Option<IpAddr> {
        self.content.parse().ok().filter(|_| matches!(self.kind.as_str(), "A" | "AAAA"))
    }

    fn is_ours(&self, plan: &Plan) -> bool {
        self.address().is_some_and(|it| plan.is_ours(it))
    }

    fn wanted_ttl(&self) -> u32 {
        match self.ttl {
            _ if self.proxied => AUTOMATIC,
            AUTOMATIC => TTL_S,
            ttl => ttl.min(TTL_S),
        }
    }
}

/// Checks that the token can read a zone.
pub async fn check(api: &impl Api) -> Result<(), ProviderError> {
    zones(api).await.map(drop)
}

/// Carries out a plan, and returns notes on what it has left alone. A name that fails delays no other.
pub async fn publish(api: &impl Api, plan: &Plan) -> Result<Vec<String>, ProviderError> {
    let zones = zones(api).await?;
    let mut notes = Vec::new();
    let mut by_zone = BTreeMap::<&str, Vec<&str>>::new();
    for name in &plan.names {
        let around = zones.iter().filter(|it| ancestors(name).any(|name| name == it.name));
        match around.max_by_key(|it| (it.name.len(), it.status == "active")) {
            Some(zone) => by_zone.entry(&zone.id).or_default().push(name),
            None => notes.push(format!("{name} is left alone: the token has no zone for it")),
        }
    }

    let mut failure = None;
    for (zone, names) in by_zone {
        let path = format!("/zones/{zone}/dns_records");
        let listed = list::<Record>(api, &format!("{path}?per_page=1000")).await;
        let Ok(records) = listed.map_err(|error| failure = Some(error)) else { continue };
        for name in names {
            let Some(batch) = changes(name, &records, plan, &mut notes) else { continue };
            let sent =
                call::<IgnoredAny>(api, &format!("{path}/batch"), Some(batch), ERROR_AT).await;
            failure = sent.err().or(failure);
        }
    }
    failure.map_or(Ok(notes), Err)
}

async fn zones(api: &impl Api) -> Result<Vec<Zone>, ProviderError> {
    let zones = list(api, "/zones?per_page=50").await?;
    if zones.is_empty() {
        let why = "the token has no zone: create one from the template `Edit zone DNS`";
        return Err(ProviderError::Unsuitable(why.into()));
    }
    Ok(zones)
}

async fn list<T: DeserializeOwned>(api: &impl Api, path: &str) -> Result<Vec<T>, ProviderError> {
    let mut all = Vec::new();
    for number in 1..=MAX_PAGES {
        let page: Page<T> = call(api, &format!("{path}&page={number}"), None, ERROR_AT).await?;
        all.extend(page.result);
        if number >= page.result_info.total_pages {
            return Ok(all);
        }
    }
    Err(ProviderError::TooLong)
}

/// Returns a name, its parent, and so on.
fn ancestors(name: &str) -> impl Iterator<Item = &str> {
    successors(Some(name), |it| it.split_once('.').map(|(_, parent)| parent))
}

/// Returns the records that decide where a name leads: its own, or else those of the nearest wildcard.
fn deciding<'a>(name: &str, records: &'a [Record]) -> Vec<&'a Record> {
    let of = |name: &str| {
        let leads = |it: &&Record| matches!(it.kind.as_str(), "A" | "AAAA" | "CNAME");
        Vec::from_iter(records.iter().filter(|it| it.name.eq_ignore_ascii_case(name)).filter(leads))
    };
    let wildcards = ancestors(name).skip(1).map(|parent| of(&format!("*.{parent}")));
    [of(name)].into_iter().chain(wildcards).find(|it| !it.is_empty()).unwrap_or_default()
}

/// Returns the batch that makes one name follow the plan, unless it does already, or is not the cluster's.
fn changes(name: &str, records: &[Record], plan: &Plan, notes: &mut Vec<String>) -> Option<Json> {
    let is_delegation =
        |it: &&Record| it.kind == "NS" && ancestors(name).any(|name| name == it.name);
    let deciding = deciding(name, records);
    let (mut ours, others): (Vec<&Record>, Vec<&Record>) =
        deciding.iter().partition(|it| it.is_ours(plan));
    let elsewhere = Vec::from_iter(others.iter().map(|it| it.content.as_str())).join(", ");
    if others.iter().any(|it| it.kind == "CNAME") {
        notes.push(format!("{name} is left alone: it is an alias of {elsewhere}"));
        return None;
    }
    if ours.is_empty() && !others.is_empty() {
        notes.push(format!(
            "{name} is left alone: it leads to {elsewhere}. To move it here, give it a record with a server's address"
        ));
        return None;
    }
    if let Some(Record { content, .. }) =
        records.iter().find(is_delegation).filter(|_| ours.is_empty())
    {
        notes.push(format!("{name} is left alone: it is delegated to {content}"));
        return None;
    }
    if !others.is_empty() {
        notes.push(format!(
            "{name} also leads to {elsewhere}, which stays. If that is a server's, say so with `quorate dns address`"
        ));
    }

    // A record that bypassed the proxy would reveal the servers.
    let proxied = deciding.iter().any(|it| it.proxied);
    let ttl = if proxied { AUTOMATIC } else { TTL_S };
    ours.retain(|it| it.name.eq_ignore_ascii_case(name));
    let (kept, deleted): (Vec<&Record>, Vec<&Record>) =
        ours.iter().partition(|it| it.address().is_some_and(|it| plan.addresses.contains(&it)));
    let missing =
        plan.addresses.iter().filter(|it| kept.iter().all(|kept| kept.address() != Some(**it)));
    let posts = Vec::from_iter(missing.map(|address| {
        let kind = if address.is_ipv4() { "A" } else { "AAAA" };
        json!({ "name": name, "type": kind, "content": address, "ttl": ttl, "proxied": proxied })
    }));
    if posts.is_empty() && deleted.is_empty() && kept.iter().all(|it| it.ttl == it.wanted_ttl()) {
        return None;
    }

    // A batch is one transaction. With these patches it fails if a record that it relies on has been deleted
    // meanwhile, so a late one cannot delete a name's last record.
    let patch = |it: &&Record| json!({ "id": it.id, "name": it.name, "type": it.kind, "ttl": it.wanted_ttl() });
    let patches = Vec::from_iter(kept.iter().map(patch));
    bug!(late_batch_deletes_the_last_record => let patches = Vec::new());
    let deletes = Vec::from_iter(deleted.iter().map(|it| json!({ "id": it.id })));
    Some(json!({ "deletes": deletes, "patches": patches, "posts": posts }))
}
