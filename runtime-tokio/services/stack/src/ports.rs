//! Chooses the web service, and which published ports give way to the ingress.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;

use crate::error::Error;
use crate::model::{items, services, text};

/// The usual ports of SSH, mail, DNS, LDAP, databases, queues and Zabbix.
const NOT_HTTP: [u16; 24] = [
    21, 22, 25, 53, 110, 143, 389, 465, 587, 636, 993, 995, 1433, 1883, 2222, 3306, 5432, 5672,
    6379, 9042, 10050, 10051, 11211, 27017,
];
const HTTPS: [u16; 3] = [443, 8443, 9443];
/// The ports that the ingress takes over from any service.
const OF_INGRESS: [u16; 2] = [80, 443];
/// Among several services with a port, one of these is the site.
const WEB_NAMES: [&str; 5] = ["web", "app", "webserver", "frontend", "nginx"];

/// A port of a service's containers.
pub(crate) type Target = (String, u16);

fn target(port: &Json) -> Option<u16> {
    port["target"].as_u64()?.try_into().ok()
}

/// Returns the machine's port. The engine chooses one if there is none, or a range.
fn published(port: &Json) -> Option<u16> {
    text(&port["published"]).parse().ok()
}

fn protocol(port: &Json) -> &str {
    port["protocol"].as_str().unwrap_or("tcp")
}

/// Returns the ports of a service that may speak plain HTTP.
fn candidates(service: &Json, key: &str) -> BTreeSet<u16> {
    let number = |port: &Json| match port {
        Json::String(text) => text.trim_end_matches("/tcp").parse().ok(),
        port => target(port).filter(|_| protocol(port) == "tcp"),
    };
    let mut all: BTreeSet<u16> = items(&service[key]).filter_map(number).collect();
    all.retain(|it| !NOT_HTTP.contains(it) && !HTTPS.contains(it));
    if all.contains(&80) { BTreeSet::from([80]) } else { all }
}

/// Returns the service and port for the ingress. `requested` is `SERVICE`, `SERVICE:PORT`, or the only service's port.
pub(crate) fn choose_web(model: &Json, requested: Option<&str>) -> Result<Target, Error> {
    let mut names = services(model).map(|(name, _)| name);
    if let (Some(Ok(port)), Some(only), None) =
        (requested.map(str::parse), names.next(), names.next())
    {
        return Ok((only.clone(), port));
    }
    let (name, port) = requested.map(|it| it.split_once(':').unwrap_or((it, ""))).unzip();
    if let Some(name) = name.filter(|it| model["services"].get(it).is_none()) {
        let all: Vec<&str> = services(model).map(|(name, _)| name.as_str()).collect();
        let all = all.join("`, `");
        return Err(Error::Setting(format!("there is no service `{name}`: choose one of `{all}`")));
    }
    if let Some((name, port)) = name.zip(port.filter(|it| !it.is_empty())) {
        let wrong =
            |_| Error::Setting(format!("`{port}` is not a port: write it as in `{name}:8080`"));
        return Ok((name.to_owned(), port.parse().map_err(wrong)?));
    }
    let among = |key: &str| -> Vec<Target> {
        let chosen = services(model).filter(|(it, _)| name.is_none_or(|name| name == *it));
        let with_name = |name: &String, port| (name.clone(), port);
        chosen
            .flat_map(|(name, it)| {
                candidates(it, key).into_iter().map(move |it| with_name(name, it))
            })
            .collect()
    };
    let all = Some(among("ports")).filter(|it| !it.is_empty()).unwrap_or_else(|| among("expose"));
    // A proxy that has its own HTTPS would answer the ingress with redirects.
    let has_https = |name: &String| {
        let has_port =
            items(&model["services"][name]["ports"]).any(|it| published(it) == Some(443));
        has_port && services(model).count() > 1 && requested.is_none()
    };
    let named: Vec<&Target> =
        all.iter().filter(|(it, _)| WEB_NAMES.contains(&it.as_str())).collect();
    match (&all[..], &named[..]) {
        ([only], _) | (_, &[only]) if !has_https(&only.0) => Ok(only.clone()),
        _ => {
            let mut all = all;
            all.extend(
                among("expose").into_iter().filter(|it| !all.contains(it)).collect::<Vec<_>>(),
            );
            let (proxies, likely): (Vec<_>, Vec<_>) = all.iter().partition(|it| has_https(&it.0));
            let likely = likely.iter().map(|(name, port)| format!("{name}:{port}"));
            let others = services(model).map(|(name, _)| name.clone());
            let others = others.filter(|name| all.iter().all(|(it, _)| it != name));
            let proxies = proxies.iter().map(|(name, port)| {
                format!("{name}:{port} (which may redirect the ingress to its own HTTPS)")
            });
            Err(Error::WhichWeb(likely.chain(others).chain(proxies).collect()))
        }
    }
}

/// The published ports of a project.
#[derive(Default)]
pub(crate) struct Ports {
    /// The positions in each service's `ports` that give way.
    pub(crate) withheld: BTreeMap<String, BTreeSet<usize>>,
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
}
