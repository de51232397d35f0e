//! Takes a server out of its cluster, whether or not it still works.

use std::io;
use std::time::Duration;

use quorate_control::protocol::Failure;
use quorate_core::apps::words::Name;

use super::machine::{Machine, retry};
use crate::cli::consent::require_confirmation;
use crate::cli::output::note;
use crate::cli::remote::contexts::{Context, Contexts, SERVER_DATA, Server};
use crate::cli::remote::ssh::Destination;

/// Stops the node for good, and sets its data aside, so that the machine can be set up again.
const RETIRE: &str = r#"set -e; systemctl disable --quiet --now quorate-apps.service
kept=$1.removed-$(date +%Y%m%d-%H%M%S); mv "$1" "$kept"; echo "$kept""#;
/// Time that the others get to notice that the node has stopped, and to elect a leader.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn find<'a>(
    name: &Name,
    context: &'a Context,
    wanted: &Destination,
) -> Result<&'a Server, Failure> {
    context.server(wanted).ok_or_else(|| {
        Failure::not_found(format!(
            "the context `{name}` has no server {wanted}: see `quorate context list`"
        ))
    })
}

pub(super) async fn remove(
    name: &Name,
    context: &Context,
    wanted: &Destination,
    yes: bool,
) -> Result<(), Failure> {
    let Server { ssh, node } = find(name, context, wanted)?;
    let others = context.servers.iter().filter(|it| it.ssh != *ssh);
    let mut others: Vec<Machine> = others.filter_map(|it| Machine::probe(&it.ssh).ok()).collect();
    others.retain(|it| it.cluster_id().is_some());
    let Some(first) = others.first() else {
        return Err(Failure::refused(format!(
            "no other server of `{name}` has a running node, so {ssh} stays. `quorate context remove {name}` forgets a cluster"
        )));
    };
    let found = Machine::probe(ssh)
        .ok()
        .filter(|it| it.node().is_some() && (node.is_none() || it.node() == node.as_deref()));
    let node = node.as_deref().or(found.as_ref().and_then(Machine::node)).ok_or_else(|| {
        Failure::refused(format!(
            "the node of {ssh} is unknown: use `quorate cluster remove` and `quorate remove`"
        ))
    })?;
    let has_seat = |of: &Machine| {
        of.cluster["members"].as_array().into_iter().flatten().any(|it| it["node"] == node)
    };
    if !yes {
        let state = if found.is_some() {
            ""
        } else {
            " Its node does not answer, and data that only it has is lost."
        };
        require_confirmation(&format!(
            "{ssh} will be removed from the cluster `{name}` for good.{state}"
        ))?;
    }
    if has_seat(first) {
        if found.as_ref().is_some_and(Machine::is_running) {
            note(&format!("{ssh}: moving its applications away"));
            first.quorate(&["node", "drain", node])?;
        }
        retry(REMOVAL_TIMEOUT, || match has_seat(&Machine::probe(&first.ssh)?) {
            true => first.quorate(&["cluster", "remove", node]).map(drop),
            false => Ok(()),
        })
        .await?;
    }
    if found.as_ref().is_some_and(|it| it.has("installed")) {
        let kept = ssh.run(RETIRE, &[SERVER_DATA], &mut io::empty())?;
        note(&format!(
            "{ssh}: its node is stopped. Delete {} there once you no longer need it",
            kept.trim()
        ));
    }
    // Only a member that is nearer to the founder may remove it, unless none is connected.
    retry(REMOVAL_TIMEOUT, || {
        let remove = |from: &Machine| from.quorate(&["remove", node]);
        others[1..].iter().fold(remove(first), |done, next| done.or_else(|_| remove(next)))
    })
    .await?;
    Contexts::update(|all| {
        all.context.get_mut(name).into_iter().for_each(|it| it.servers.retain(|it| it.ssh != *ssh));
    })?;
    note(&format!("{ssh}: it is no longer in the cluster `{name}`"));
    Ok(())
}
