//! Says what the removal of a server leaves to do in DNS.

use std::net::SocketAddr;

use quorate_core::apps::values::Name;
use serde_json::Value as Json;

use super::cluster::Cluster;
use super::machine::Machine;
use crate::cli::output::note;
use crate::cli::remote::contexts::Contexts;

/// Prints the names that still lead to a server that is gone, and where they should lead. The servers have
/// been changed by now, so a failure here is none of the command's.
pub(super) fn report(name: &Name) {
    let asked = Contexts::load().and_then(|contexts| {
        let (cluster, _) = Cluster::of_context(name, contexts.get(name)?)?;
        Ok((cluster.witness.quorate(&["--json", "dns", "status"])?, cluster))
    });
    let Ok((dns, cluster)) = asked else {
        return note("check that no DNS record leads to the former server: `quorate dns status`");
    };

    texts(&dns["warnings"]).for_each(note);
    if dns["provider"].is_null() && texts(&dns["misdirected"]).next().is_some() {
        let addresses = Vec::from_iter(cluster.members.iter().flat_map(|it| addresses(&dns, it)));
        note(&format!("the servers that answer are at {}", addresses.join(", ")));
    }
}

/// A server that has just joined may not have recorded its address yet.
fn addresses(dns: &Json, machine: &Machine) -> Vec<String> {
    let mut servers = dns["servers"].as_array().into_iter().flatten();
    if let Some(server) = servers.find(|it| it["node"].as_str() == machine.node()) {
        return texts(&server["addresses"]).map(str::to_owned).collect();
    }
    let advertised = machine.status["address"].as_str().and_then(|it| it.parse().ok());
    Vec::from_iter(advertised.map(|it: SocketAddr| it.ip().to_string()))
}

fn texts(list: &Json) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Json::as_str)
}
