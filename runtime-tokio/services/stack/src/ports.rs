//! Chooses the web service, and which published ports give way to the ingress.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;

use crate::model::{items, services, text};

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
