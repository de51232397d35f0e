//! What a node prints once it is ready.

use std::net::SocketAddr;
use std::path::Path;

use quorate_control::operations::node::describe_awaits;
use quorate_control::owner::sign_in_link;
use quorate_control::protocol::Failure;
use tracing::warn;

use super::daemon::Daemon;
use crate::cli::discovery::Discovery;
use crate::cli::output::Output;
use crate::cli::service;

/// Tells the service manager and the user that the node is ready.
pub(super) async fn announce(
    whole: &Daemon,
    data: &Path,
    listeners: (Option<(&str, SocketAddr)>, &Discovery),
    output: &mut Output,
) {
    service::ready();
    if let Err(failure) = banner(whole, data, listeners, output).await {
        // Keep running even if stdout is unusable, because other nodes depend on this one.
        warn!(%failure, "cannot print the startup banner");
    }
}

/// Prints the startup banner: the node's id and addresses, and how to add a machine.
async fn banner(
    Daemon { node, joining, owner, .. }: &Daemon,
    data: &Path,
    (http, discovery): (Option<(&str, SocketAddr)>, &Discovery),
    output: &mut Output,
) -> Result<(), Failure> {
    // The quick status omits the digest, which would require reading every key.
    let status = node.quick_status().await?;
    let store = status.founding.map(|founding| founding.store().to_string());
    let (listens, address) = (node.listens().unwrap_or("-"), node.address().unwrap_or("-"));
    if output.is_json() {
        let mut document = serde_json::json!({
            "node": node.id().to_string(),
            "data": data.display().to_string(),
            "listens": listens,
            "address": address,
            "http": http.map(|(_, http)| http.to_string()),
            "store": store,
            "entries": status.node.held,
        });
        for (name, address) in discovery.addresses() {
            document[name] = address.map(|address| address.to_string()).into();
        }
        return output.raw(format!("{document}\n").as_bytes());
    }
    let suffix = if listens == address { String::new() } else { format!(", advertises {address}") };
    let members = status.members.iter().filter(|member| member.node != node.id()).count();
    let mut text = format!(
        "node     {}\ndata     {}\nlistens  {listens}{suffix}\nstore    {}, {} entries\n",
        node.id(),
        data.display(),
        store.unwrap_or_default(),
        status.node.held,
    );
    if let Some((scheme, http)) = http {
        text.push_str(&format!("http     {scheme}://{http}\n"));
        // Anything but a terminal may be a log that others read.
        let console = match output.is_terminal() {
            true => owner.create_code(None).map(|(url, code)| sign_in_link(&url, &code))?,
            false => "`quorate console` signs you in".to_owned(),
        };
        text.push_str(&format!("console  {console}\n"));
    }
    for (name, address) in discovery.addresses() {
        if let Some(address) = address {
            text.push_str(&format!("{name:<8} {address}\n"));
        }
    }
    let awaits: Vec<String> = status.node.awaits.iter().map(ToString::to_string).collect();
    if !awaits.is_empty() {
        text.push_str(&format!("reads    {}\n", describe_awaits(&awaits)));
    }
    if joining.is_alone() {
        text.push_str("\nJoining the hosts of --join; `quorate status` shows the progress.\n");
    } else if members == 0 {
        text.push_str(
            "\nTo add a machine: `quorate id` there, `quorate invite ID` here, `quorate join TICKET` \
             there.\nStop with Ctrl-C.\n",
        );
    }
    output.raw(text.as_bytes())
}
