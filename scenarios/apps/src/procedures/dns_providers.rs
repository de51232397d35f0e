//! Models of the providers that direct visitors, with the parts of their APIs that Quorate uses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::{Value as Json, json};

pub(super) const NODES: usize = 4;
/// The node that has only a private address.
pub(super) const PRIVATE: usize = 3;
/// The name that leads to the servers from the start.
pub(super) const SHOP: &str = "shop.example.com";
/// A name without a record, one that leads elsewhere, an internal one, and one in no zone.
pub(super) const OTHER_NAMES: [&str; 4] =
    ["new.example.com", "old.example.com", "admin.example.com", "shop.example.org"];
pub(super) const FLOATING: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(203, 0, 113, 99));

pub(super) fn address(index: usize) -> IpAddr {
    IpAddr::from(if index == PRIVATE { [10, 0, 0, 4] } else { [203, 0, 113, index as u8 + 1] })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Cloudflare,
    Hetzner,
    Command,
}

pub(super) struct Provider {
    pub(super) kind: Kind,
    records: Vec<Json>,
    next_id: usize,
    /// The node that has the floating IP.
    holder: Option<usize>,
    /// What the command was last told.
    pub(super) told: BTreeSet<IpAddr>,
}

fn foreign_records() -> Vec<Json> {
    let all = [
        (SHOP, "TXT", "203.0.113.1"),
        (SHOP, "AAAA", "2001:db8::7"),
        ("mail.example.com", "A", "203.0.113.1"),
        ("old.example.com", "A", "198.51.100.7"),
        ("admin.example.com", "A", "10.0.0.4"),
    ];
    let record = |(name, kind, content): (&str, &str, &str)| json!({ "id": format!("{name} {kind}"), "name": name, "type": kind, "content": content, "ttl": 300 });
    all.map(record).into()
}

impl Provider {
    pub(super) fn new(kind: Kind) -> Provider {
        let told: BTreeSet<IpAddr> = (0..PRIVATE).map(address).collect();
        let mut provider =
            Provider { kind, records: foreign_records(), next_id: 0, holder: Some(0), told };
        for index in 0..PRIVATE {
            provider.add(json!({ "name": SHOP, "type": "A", "content": address(index), "ttl": 1 }));
        }
        provider
    }

    fn add(&mut self, mut record: Json) {
        self.next_id += 1;
        record["id"] = self.next_id.to_string().into();
        self.records.push(record);
    }

    /// Returns where a name leads over IPv4.
    pub(super) fn leads(&self, name: &str) -> BTreeSet<IpAddr> {
        let records = self.records.iter().filter(|it| it["name"] == name && it["type"] == "A");
        match self.kind {
            Kind::Cloudflare => {
                records.filter_map(|it| it["content"].as_str()?.parse().ok()).collect()
            }
            Kind::Hetzner => self.holder.map(address).into_iter().collect(),
            Kind::Command => self.told.clone(),
        }
    }

    pub(super) fn has_only_its_own_changed(&self) -> bool {
        let is_managed =
            |it: &&Json| it["type"] == "A" && (it["name"] == SHOP || it["name"] == OTHER_NAMES[0]);
        self.records.iter().filter(|it| !is_managed(it)).eq(&foreign_records())
    }

    /// Returns the status and the body of the response.
    pub(super) fn answer(&mut self, path: &str, body: &Json) -> (u16, Json) {
        let (path, page) = path.split_once("&page=").unwrap_or((path, "1"));
        let page = page.parse::<usize>().expect("a page is a number");
        match path.split('?').next().unwrap_or_default() {
            "/zones" => {
                let zone = json!({ "id": "z", "name": "example.com", "status": "active" });
                (200, json!({ "result": [zone], "result_info": { "total_pages": 1 } }))
            }
            "/zones/z/dns_records" => {
                (200, json!({ "result": self.records, "result_info": { "total_pages": 1 } }))
            }
            "/zones/z/dns_records/batch" => self.apply(body),
            "/floating_ips" => {
                let floating = json!({ "id": 7, "ip": FLOATING, "server": self.holder });
                (200, json!({ "floating_ips": [floating] }))
            }
            "/servers" => {
                let public_net = json!({ "ipv4": { "ip": address(page - 1) }, "ipv6": null });
                let server = json!({ "id": page - 1, "name": "server", "public_net": public_net });
                let pagination = json!({ "next_page": (page < NODES).then_some(page + 1) });
                (200, json!({ "servers": [server], "meta": { "pagination": pagination } }))
            }
            "/floating_ips/7/actions/assign" => {
                self.holder = body["server"].as_u64().map(|it| it as usize);
                (201, json!({ "action": { "id": 1, "status": "running", "error": null } }))
            }
            "/actions/1" => (200, json!({ "action": { "id": 1, "status": "success" } })),
            other => panic!("no provider has {other}"),
        }
    }

    /// Applies all of a batch, or nothing.
    fn apply(&mut self, batch: &Json) -> (u16, Json) {
        let part = |name: &str| batch[name].as_array().cloned().unwrap_or_default();
        let (deletes, patches, posts) = (part("deletes"), part("patches"), part("posts"));
        let exists = |change: &Json| self.records.iter().any(|it| it["id"] == change["id"]);
        let repeats = |new: &Json| {
            self.records
                .iter()
                .any(|it| ["name", "type", "content"].iter().all(|at| it[at] == new[at]))
        };
        if !deletes.iter().chain(&patches).all(exists) || posts.iter().any(repeats) {
            return (400, json!({ "errors": [{ "code": 81044, "message": "no such record" }] }));
        }

        self.records.retain(|record| deletes.iter().all(|it| it["id"] != record["id"]));
        for record in &mut self.records {
            if let Some(patch) = patches.iter().find(|it| it["id"] == record["id"]) {
                record["ttl"] = patch["ttl"].clone();
            }
        }
        posts.into_iter().for_each(|it| self.add(it));
        (200, json!({ "errors": [] }))
    }
}
