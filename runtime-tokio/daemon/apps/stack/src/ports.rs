//! Chooses the web service, and which published ports give way to the ingress or pass through the node.

use std::collections::{BTreeMap, BTreeSet};

use quorate_apps::definition::ingress::published::PublishedPort;
use serde_json::Value as Json;

use crate::model::{entries, items, services, text};

/// The ports that the ingress takes over from any service.
const OF_INGRESS: [u16; 2] = [80, 443];

/// A port of a service's containers.
pub(crate) type Target = (String, u16);

pub(crate) fn target(port: &Json) -> Option<u16> {
    port["target"].as_u64()?.try_into().ok()
}

/// Returns the machine's port. The engine chooses one if there is none, or a range.
pub(crate) fn published(port: &Json) -> Option<u16> {
    text(&port["published"]).parse().ok()
}

pub(crate) fn protocol(port: &Json) -> &str {
    port["protocol"].as_str().unwrap_or("tcp")
}

/// The published ports of a project.
#[derive(Default)]
pub(crate) struct Ports {
    /// The positions in each service's `ports` that the engine does not publish.
    pub(crate) withheld: BTreeMap<String, BTreeSet<usize>>,
    /// Those of them that the node publishes instead.
    pub(crate) published: BTreeSet<PublishedPort>,
    /// The ports that each service takes on its machine.
    pub(crate) taken: BTreeMap<String, BTreeSet<String>>,
    pub(crate) notes: Vec<String>,
}

impl Ports {
    /// `web` and `forwarded` are served by the ingress, so they do not stay open beside it.
    pub(crate) fn of(model: &Json, web: Option<&Target>, forwarded: &[Target]) -> Ports {
        let mut ports = Ports::default();
        for (name, service) in services(model) {
            let served = web.into_iter().chain(forwarded).filter(|(it, _)| it == name);
            let served: Vec<u16> = served.map(|(_, port)| *port).collect();
            let taken = ports.taken.entry(name.clone()).or_default();
            if service["network_mode"] == "host" {
                taken.extend(served.iter().map(|port| format!("{port}/tcp")));
            }
            for (index, port) in items(&service["ports"]).enumerate() {
                let is_served =
                    protocol(port) == "tcp" && target(port).is_some_and(|it| served.contains(&it));
                let lost = published(port).filter(|it| web.is_some() && OF_INGRESS.contains(it));
                if is_served || lost.is_some() {
                    ports.withheld.entry(name.clone()).or_default().insert(index);
                } else {
                    taken.extend(published(port).map(|it| format!("{it}/{}", protocol(port))));
                }
                let lost = lost.filter(|_| !is_served && protocol(port) == "tcp");
                ports.notes.extend(lost.map(|port| {
                    format!(
                        "`{name}` does not get port {port} of its machine, which the ingress has: turn off \
                         any HTTPS of its own"
                    )
                }));
            }
        }
        ports
    }

    /// Takes the remaining TCP ports from the engine, so that their replies can wait.
    pub(crate) fn pass_through_node(&mut self, model: &Json) {
        for (name, service) in services(model) {
            let Some(default_ip) = default_host_ip(model, service) else { continue };
            for (index, port) in items(&service["ports"]).enumerate() {
                // The engine refuses one that cannot be read.
                if let Some(port) = read_tcp(name, port, &default_ip)
                    && self.withheld.entry(name.clone()).or_default().insert(index)
                {
                    self.published.insert(port);
                }
            }
        }
    }
}

/// Returns the address of the machine for a service's ports that name none, which is empty for all addresses.
/// Returns `None` if the engine would not publish them, because the service has no bridge to the outside.
fn default_host_ip(model: &Json, service: &Json) -> Option<String> {
    if let Some(mode) = service["network_mode"].as_str() {
        return ["bridge", "default"].contains(&mode).then(String::new);
    }
    let mut names: Vec<&str> = entries(&service["networks"]).map(|(it, _)| it.as_str()).collect();
    names.extend(names.is_empty().then_some("default"));
    let networks = names.into_iter().map(|name| &model["networks"][name]);
    let publishes = |it: &&Json| {
        it["internal"] != true && !["macvlan", "ipvlan"].contains(&text(&it["driver"]).as_str())
    };
    let ip_of = |it: &Json| text(&it["driver_opts"]["com.docker.network.bridge.host_binding_ipv4"]);
    // If the networks differ, a port stays private.
    networks.filter(publishes).map(ip_of).max_by_key(|ip| !["", "0.0.0.0"].contains(&ip.as_str()))
}

fn read_tcp(service: &str, port: &Json, default_ip: &str) -> Option<PublishedPort> {
    let ip = port["host_ip"].as_str().filter(|it| !it.is_empty()).unwrap_or(default_ip);
    let ip = if ip.is_empty() { None } else { Some(ip.trim_matches(['[', ']']).parse().ok()?) };
    let target = target(port).filter(|_| protocol(port) == "tcp")?;

    let range = match &port["published"] {
        Json::Number(number) => number.to_string(),
        range => Some(text(range)).filter(|it| !it.is_empty()).unwrap_or_else(|| "0".to_owned()),
    };
    let (first, last) = range.split_once('-').unwrap_or((&range, &range));
    let (first, last) = (first.parse().ok()?, last.parse().ok()?);
    (first <= last).then(|| PublishedPort { service: service.to_owned(), target, ip, first, last })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the ports that the node publishes for `mail`, and the number that the engine does not.
    fn published(mail: &Json, networks: &Json) -> (Vec<String>, usize) {
        let model = json!({ "services": { "mail": mail }, "networks": networks });
        let mut ports = Ports::of(&model, Some(&("mail".into(), 8000)), &[]);
        ports.pass_through_node(&model);
        let all = ports.published.iter().map(|it| format!("{it}:{}", it.target));
        (all.collect(), ports.withheld.get("mail").map_or(0, BTreeSet::len))
    }

    #[test]
    fn the_node_publishes_each_tcp_port_where_compose_would() {
        let mail = json!({ "ports": [
            { "target": 25, "published": "25" },
            { "target": 53, "published": "53", "protocol": "udp" },
            { "target": 110, "published": "1100-1109" },
            { "target": 143 },
            { "target": 783, "published": "783", "host_ip": "127.0.0.1" },
            { "target": 993, "published": 993, "host_ip": "::1" },
            { "target": 8000, "published": "8000" },
            { "target": 8443, "published": "443" },
        ] });
        let expected = ["25:25", "1100-1109:110", "0:143", "127.0.0.1:783:783", "[::1]:993:993"];
        assert_eq!(published(&mail, &json!({})), (expected.map(String::from).into(), 7));
    }

    #[test]
    fn a_port_that_compose_leaves_closed_or_private_stays_so() {
        let ports = json!([{ "target": 25, "published": "25" }]);
        let networks = json!({
            "back": { "internal": true },
            "lan": { "driver": "macvlan" },
            "own": { "driver_opts": { "com.docker.network.bridge.host_binding_ipv4": "127.0.0.1" } },
            "plain": {},
        });
        let with =
            |key: &str, value| published(&json!({ "ports": ports, key: value }), &networks).0;
        assert!(with("network_mode", json!("host")).is_empty());
        assert!(with("network_mode", json!("none")).is_empty());
        assert!(with("networks", json!({ "back": null, "lan": null })).is_empty());
        assert_eq!(with("networks", json!({ "back": null, "plain": null })), ["25:25"]);
        assert_eq!(with("networks", json!({ "own": null, "plain": null })), ["127.0.0.1:25:25"]);
    }
}
