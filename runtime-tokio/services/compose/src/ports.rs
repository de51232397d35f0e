//! Converts a service's `ports`.

use std::ops::RangeInclusive;

use crate::draft::Draft;
use crate::error::Located;
use crate::health;
use crate::yaml::Node;

/// The container ports that usually serve HTTP.
const HTTP_PORTS: [u16; 7] = [80, 3000, 5000, 8000, 8080, 8090, 9000];

/// An entry of `ports`. Absent parts are empty.
struct Mapping {
    ip: String,
    host: String,
    inside: String,
    protocol: String,
}

pub(crate) fn convert(service: &mut Node, draft: &mut Draft<'_>) -> Result<(), Located> {
    // It only documents ports: those of a network are open anyway.
    service.take("expose");
    let mut web_port = None;
    for mut node in service.take_list("ports") {
        draft.check_budget()?;
        let mapping = if node.is_map() { long(&mut node)? } else { short(node.text()?) };
        match mapping.pairs() {
            Ok(pairs) => {
                let entries = pairs.iter().map(|(host, inside)| mapping.entry(*host, *inside));
                draft.extend("ports", entries.collect(), &node);
                let web = pairs.iter().find(|(_, inside)| HTTP_PORTS.contains(inside));
                web_port = web_port.or(web.filter(|_| mapping.is_tcp()).map(|(host, _)| *host));
            }
            Err(why) => draft.notes.left_out(&node, why),
        }
        if node.is_map() {
            draft.notes.leftovers(node);
        }
    }
    if let Some(port) = web_port.filter(|_| draft.has("ports")) {
        if !draft.has(health::KEY) {
            draft.suggest(&format!("ready = \"tcp:{port}\""), "health check");
        }
        let http = format!("http = {{ port = {port}, host = \"{}.example.com\" }}", draft.name);
        draft.suggest(&http, "serve it through every node");
    }
    Ok(())
}

fn short(text: &str) -> Mapping {
    let (text, protocol) = text.split_once('/').unwrap_or((text, ""));
    let (rest, inside) = text.rsplit_once(':').unwrap_or(("", text));
    let (ip, host) = rest.rsplit_once(':').unwrap_or(("", rest));
    Mapping { ip: ip.into(), host: host.into(), inside: inside.into(), protocol: protocol.into() }
}

fn long(node: &mut Node) -> Result<Mapping, Located> {
    // These have no effect outside a swarm.
    for key in ["name", "mode", "app_protocol"] {
        node.take(key);
    }
    Ok(Mapping {
        ip: node.take_text("host_ip")?.unwrap_or_default(),
        host: node.take_text("published")?.unwrap_or_default(),
        inside: node.take_text("target")?.unwrap_or_default(),
        protocol: node.take_text("protocol")?.unwrap_or_default(),
    })
}

impl Mapping {
    fn is_tcp(&self) -> bool {
        self.protocol.is_empty() || self.protocol.eq_ignore_ascii_case("tcp")
    }

    /// Returns each host port with its container port, or the reason why there are none.
    fn pairs(&self) -> Result<Vec<(u16, u16)>, &'static str> {
        let invalid = "it is not a port mapping such as \"8080:80\"";
        let unfixed = "the engine would choose the host port: give one, as in \"8080:80\"";
        let inside = range(&self.inside).ok_or(invalid)?;
        if ["", "0"].contains(&self.host.as_str()) {
            return Err(unfixed);
        }
        let host = range(&self.host).ok_or(invalid)?;
        match inside.len() {
            count if count == host.len() => Ok(host.zip(inside).collect()),
            1 => Err(unfixed),
            _ => Err(invalid),
        }
    }

    fn entry(&self, host: u16, inside: u16) -> String {
        let ip = match self.ip.trim_matches(['[', ']']) {
            "" => String::new(),
            ip if ip.contains(':') => format!("[{ip}]:"),
            ip => format!("{ip}:"),
        };
        match self.is_tcp() {
            true => format!("{ip}{host}:{inside}"),
            false => format!("{ip}{host}:{inside}/{}", self.protocol.to_lowercase()),
        }
    }
}

fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}
