//! What a project offers to the network: the candidates for its site, and the ports that others can reach.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quorate_apps::stack::plan::Port;
use quorate_apps::stack::plan::site::{Offer, Reach, choose};
use serde_json::Value as Json;

use crate::error::Error;
use crate::model::{items, services, text};
use crate::ports::{Target, protocol, published, target};

/// The usual ports of SSH, mail, DNS, LDAP, databases, queues and Zabbix.
const NOT_HTTP: [u16; 24] = [
    21, 22, 25, 53, 110, 143, 389, 465, 587, 636, 993, 995, 1433, 1883, 2222, 3306, 5432, 5672,
    6379, 9042, 10050, 10051, 11211, 27017,
];
const HTTPS: [u16; 3] = [443, 8443, 9443];

fn address(port: &Json) -> Option<IpAddr> {
    text(&port["host_ip"]).trim_matches(['[', ']']).parse().ok()
}

/// Returns the ports of a service that may speak plain HTTP.
fn offers(name: &str, service: &Json) -> Vec<Offer> {
    let has_https = items(&service["ports"]).any(|it| published(it) == Some(443));
    let mut all = BTreeMap::new();
    for port in items(&service["expose"]) {
        let number = text(port).trim_end_matches("/tcp").parse().ok();
        all.extend(number.map(|it: u16| (it, Reach::Exposed)));
    }
    for port in items(&service["ports"]).filter(|it| protocol(it) == "tcp") {
        let reach = match address(port) {
            _ if has_https => Reach::Proxy,
            Some(address) if address.is_loopback() => Reach::Loopback,
            _ => Reach::Published,
        };
        all.extend(target(port).map(|it| (it, reach)));
    }

    all.retain(|port, _| !NOT_HTTP.contains(port) && !HTTPS.contains(port));
    let usual = all.get(&80).copied();
    all.retain(|port, reach| *port == 80 || usual != Some(*reach));
    all.into_iter().map(|(port, reach)| Offer { service: name.to_owned(), port, reach }).collect()
}

/// Returns the service and port for the ingress. `requested` is `SERVICE`, `SERVICE:PORT`, or the only service's port.
pub(crate) fn choose_web(
    model: &Json,
    requested: Option<&str>,
    remembered: Option<(&str, u16)>,
) -> Result<Target, Error> {
    let names: Vec<&str> = services(model).map(|(name, _)| name.as_str()).collect();
    if let (Some(Ok(port)), [only]) = (requested.map(str::parse), &names[..]) {
        return Ok(((*only).to_owned(), port));
    }

    let (name, port) = requested.map(|it| it.split_once(':').unwrap_or((it, ""))).unzip();
    if let Some(name) = name.filter(|it| !names.contains(it)) {
        let all = names.join("`, `");
        return Err(Error::Setting(format!(
            "there is no service `{name}`: name one of `{all}` with `--web`"
        )));
    }
    if let Some((name, port)) = name.zip(port.filter(|it| !it.is_empty())) {
        let wrong =
            |_| Error::Setting(format!("`{port}` is not a port: write it as in `{name}:8080`"));
        return Ok((name.to_owned(), port.parse().map_err(wrong)?));
    }

    let all: Vec<Offer> = services(model).flat_map(|(name, it)| offers(name, it)).collect();
    Ok(choose(&names, &all, name, remembered)?)
}

/// Returns the ports that are open beyond a private network. `withheld` are those that give way to the ingress.
pub(crate) fn open_ports(
    model: &Json,
    withheld: &BTreeMap<String, BTreeSet<usize>>,
) -> BTreeMap<String, Port> {
    let is_private = |address: IpAddr| match address {
        IpAddr::V4(it) => it.is_loopback() || it.is_private(),
        IpAddr::V6(it) => it.is_loopback() || it.is_unique_local(),
    };
    let mut all = BTreeMap::new();
    for (name, service) in services(model) {
        let of_service = |target| Port { service: name.clone(), target };
        if service["network_mode"] == "host" {
            all.insert(format!("every port of {name}"), of_service(0));
        }
        for (index, port) in items(&service["ports"]).enumerate() {
            let is_withheld = withheld.get(name).is_some_and(|it| it.contains(&index));
            if is_withheld || address(port).is_some_and(is_private) {
                continue;
            }
            let target = target(port).unwrap_or(0);
            let number = Some(text(&port["published"])).filter(|it| !it.is_empty());
            let number = number.unwrap_or_else(|| format!("a free port for {target}"));
            all.insert(format!("{number}/{}", protocol(port)), of_service(target));
        }
    }
    all
}
