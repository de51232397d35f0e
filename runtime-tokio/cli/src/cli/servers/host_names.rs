//! Says what the removal of a server leaves to do in DNS.

use quorate_core::apps::values::Name;
use serde_json::Value as Json;

use super::cluster::Cluster;
use crate::cli::output::note;
use crate::cli::remote::contexts::Contexts;

/// Prints the names that still lead to a server that is gone, and where they should lead. The servers have
/// been changed by now, so a failure here is none of the command's.
pub(super) fn report(name: &Name) {
    let asked = Contexts::load().and_then(|contexts| {
        let (cluster, _) = Cluster::of_context(name, contexts.get(name)?)?;
        cluster.witness.quorate(&["--json", "dns", "status"])
    });
    let Ok(dns) = asked else {
        return note("check that no DNS record leads to the former server: `quorate dns status`");
    };

    texts(&dns["warnings"]).for_each(note);
    let servers = dns["servers"].as_array().into_iter().flatten();
    let addresses = Vec::from_iter(servers.flat_map(|it| texts(&it["addresses"])));
    if dns["provider"].is_null() && texts(&dns["misdirected"]).next().is_some() {
        note(&format!("the servers' addresses are now {}", addresses.join(", ")));
    }
}

fn texts(list: &Json) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Json::as_str)
}
