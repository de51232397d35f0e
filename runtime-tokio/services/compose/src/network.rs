//! Lets the services reach each other by name, as in Compose.
//!
//! A container network exists on one machine, so the services that share one are placed together.

use std::collections::BTreeSet;

use crate::draft::Draft;
use crate::error::Located;
use crate::note::{NoteKind, Notes};
use crate::replication;
use crate::source::Source;
use crate::yaml::Node;

/// The network of a service that names none.
const DEFAULT: &str = "default";

/// Converts a service's network settings. Returns the keys of the networks that it joins.
pub(crate) fn convert(service: &mut Node, draft: &mut Draft<'_>) -> Result<Vec<String>, Located> {
    if let Some(node) =
        service.take("container_name").filter(|it| it.as_text() != Some(&draft.name))
    {
        let why = format!("other containers reach it only as `{}`", draft.name);
        draft.notes.left_out(&node, &why);
    }
    if let Some(node) = service.take("hostname").filter(|it| it.as_text() != Some("")) {
        draft.set("hostname", node.text()?, &node);
    }
    let mut networks = Vec::new();
    for (name, settings) in service.take("networks").unwrap_or_default().into_entries()? {
        draft.notes.leftovers(settings);
        networks.push(name);
    }
    if let Some(mode) = service.take("network_mode") {
        if ["host", "bridge", "none"].contains(&mode.text()?) {
            draft.set("network", mode.text()?, &mode);
            return Ok(Vec::new());
        }
        let why = "its traffic does not pass through the other container, such as a VPN";
        draft.notes.left_out(&mode, why);
    }
    Ok(if networks.is_empty() { vec![DEFAULT.to_owned()] } else { networks })
}

/// Puts the services on one network and one node. `members` are in the order in which they start,
/// each with the keys of its networks. `declared` is the top-level `networks`.
pub(crate) fn connect(
    mut members: Vec<(&mut Draft<'_>, &[String])>,
    declared: &Node,
    source: &Source<'_>,
    notes: &mut Notes,
) -> Result<(), Located> {
    let has_company = members.len() > 1;
    for (draft, _) in members.extract_if(.., |(_, networks)| networks.is_empty()) {
        if has_company {
            let message = "it has a `network_mode`, so it may run on another node than the other \
                           services: add `place.beside` if they use `localhost`";
            draft.note(NoteKind::Changed, message);
        }
    }
    let keys: BTreeSet<&String> = members.iter().flat_map(|(_, networks)| *networks).collect();
    for (_, mut settings) in declared.clone().into_entries()? {
        settings.take("name");
        settings.take("external");
        if let Some(driver) = settings.take("driver").filter(|it| it.as_text() != Some("bridge")) {
            notes.left_out(&driver, "pass it to `docker network create`");
        }
        notes.leftovers(settings);
    }
    // Programs outside the file, such as a proxy, can be reached only on an external network.
    let external = keys.iter().find(|key| declared.get(key).is_some_and(Node::is_external));
    let only = keys.first().filter(|_| keys.len() == 1);
    let key = external.or(only).map_or(DEFAULT, |key| key.as_str());
    if let ([(draft, _)], None) = (&mut members[..], external) {
        // Without a network or ports, the container would use the host's network.
        if !draft.has("ports") {
            join(draft, "bridge");
        }
        return Ok(());
    }
    if members.is_empty() {
        return Ok(());
    }
    let name = source.engine_name(key, declared.get(key));
    notes.add(NoteKind::ToDo, format!("run `docker network create {name}` on each node"));
    if keys.len() > 1 {
        let keys: Vec<&str> = keys.into_iter().map(String::as_str).collect();
        let message = format!(
            "a container has one network, so `{name}` replaces `{}`, and no service is isolated \
             from another",
            keys.join("`, `")
        );
        notes.add(NoteKind::Changed, message);
    }
    let mut drafts: Vec<&mut Draft<'_>> = members.into_iter().map(|(draft, _)| draft).collect();
    drafts.iter_mut().for_each(|draft| join(draft, &name));
    place_together(&mut drafts, notes);
    Ok(())
}

fn join(draft: &mut Draft<'_>, network: &str) {
    if let Err(why) = draft.try_set("network", network) {
        let message = format!("the network `{network}`: {why}");
        draft.note(NoteKind::LeftOut, message);
    }
}

fn place_together(drafts: &mut [&mut Draft<'_>], notes: &mut Notes) {
    let singletons = || drafts.iter().filter(|draft| !draft.has("count"));
    // A failover goes where the leader's data is.
    let leader = singletons()
        .find(|draft| draft.has_data())
        .or(singletons().min_by_key(|draft| replication::rank(draft)));
    let leader = leader.map_or_default(|draft| draft.name.clone());
    let has_company = drafts.len() > 1;
    for draft in drafts.iter_mut().filter(|draft| has_company && draft.name != leader) {
        if draft.has("count") {
            let message = "service names resolve only within one node, so replicas on other nodes \
                           need published ports and service discovery";
            draft.note(NoteKind::ToDo, message);
        } else if let Err(why) = draft.try_set("place.beside", vec![leader.clone()]) {
            draft.note(NoteKind::LeftOut, format!("the placement beside `{leader}`: {why}"));
        } else {
            let message = format!(
                "service names resolve only within one node, so `place.beside` keeps the others \
                 with `{leader}`, which alone has replicated data"
            );
            notes.add(NoteKind::Changed, message);
        }
    }
}
