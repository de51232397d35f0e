//! Converts the keys of a service that say what runs, and how.

use crate::draft::Draft;
use crate::error::Located;
use crate::note::NoteKind;
use crate::values;
use crate::yaml::Node;

/// Converts the command, the user, the devices, the limits and the number of instances.
pub(crate) fn convert(service: &mut Node, draft: &mut Draft<'_>) -> Result<(), Located> {
    let mut deploy = service.take_map("deploy")?;
    instances(service, &mut deploy, draft)?;
    command(service, draft)?;
    for (from, to) in [("working_dir", "dir"), ("user", "user")] {
        if let Some(node) = service.take(from).filter(|node| node.as_text() != Some("")) {
            draft.set(to, node.text()?, &node);
        }
    }
    for device in service.take_list("devices") {
        self::device(device, draft)?;
    }
    limits(service, &mut deploy, draft)?;
    stopping(service, &mut deploy, draft)?;
    draft.notes.leftovers(deploy);
    Ok(())
}

fn instances(service: &mut Node, deploy: &mut Node, draft: &mut Draft<'_>) -> Result<(), Located> {
    if let Some(mode) = deploy.take("mode").filter(|mode| mode.as_text() != Some("replicated")) {
        draft.notes.left_out(&mode, "for an instance on each node, use a pool with that `count`");
    }
    let Some(node) = deploy.take("replicas").or(service.take("scale")) else { return Ok(()) };
    match node.text()?.parse::<u32>().map_err(|_| node.expected("a whole number"))? {
        0 => draft.notes.left_out(&node, "one instance runs until `quorate app stop`"),
        1 => {}
        count => {
            draft.set("mode", "pool", &node);
            draft.set("count", count, &node);
            draft.note(
                NoteKind::Changed,
                format!("each of the {count} replicas needs its own node"),
            );
        }
    }
    Ok(())
}

fn command(service: &mut Node, draft: &mut Draft<'_>) -> Result<(), Located> {
    // `args` is first, because an empty `entrypoint` is valid only with them.
    for (from, to) in [("command", "args"), ("entrypoint", "entrypoint")] {
        let Some(node) = service.take(from) else { continue };
        let mut words = words(&node, draft)?;
        if to == "entrypoint" && words == [""] {
            words.clear();
        }
        if to == "entrypoint" || !words.is_empty() {
            draft.set(to, words, &node);
        } else if service.get("entrypoint").is_none() {
            draft.notes.left_out(&node, "it is empty, so the image's own command is used");
        }
    }
    Ok(())
}

fn words(node: &Node, draft: &mut Draft<'_>) -> Result<Vec<String>, Located> {
    let Some(text) = node.as_text() else {
        let items = node.clone().into_items();
        return items.iter().map(|item| item.text().map(str::to_owned)).collect();
    };
    let command =
        values::split(text).ok_or_else(|| node.expected("a command with closed quotes"))?;
    if let Some(operator) = command.operator {
        let why = format!("Compose too ignores all from the `{operator}` on: use `sh -c '…'`");
        draft.notes.left_out(node, &why);
    }
    Ok(command.words)
}

fn device(mut node: Node, draft: &mut Draft<'_>) -> Result<(), Located> {
    if !node.is_map() {
        draft.extend("devices", vec![node.text()?.to_owned()], &node);
        return Ok(());
    }
    let mut parts = Vec::new();
    for key in ["source", "target", "permissions"] {
        parts.extend(node.take_text(key)?);
    }
    draft.extend("devices", vec![parts.join(":")], &node);
    draft.notes.leftovers(node);
    Ok(())
}

fn limits(service: &mut Node, deploy: &mut Node, draft: &mut Draft<'_>) -> Result<(), Located> {
    let mut resources = deploy.take_map("resources")?;
    let mut limits = resources.take_map("limits")?;
    if let Some(node) = limits.take("memory").or(service.take("mem_limit")) {
        match values::mebibytes(node.text()?) {
            Some(0) => {}
            Some(size) => draft.set("limits.memory", format!("{size}M"), &node),
            None => draft.notes.left_out(&node, "it is not a size such as 512m"),
        }
    }
    if let Some(node) = limits.take("cpus").or(service.take("cpus")) {
        match values::percent(node.text()?) {
            Some(0) => {}
            Some(percent) => draft.set("limits.cpu", format!("{percent}%"), &node),
            None => draft.notes.left_out(&node, "it is not a number such as 0.5"),
        }
    }
    draft.notes.leftovers(limits);
    draft.notes.leftovers(resources);
    Ok(())
}

fn stopping(service: &mut Node, deploy: &mut Node, draft: &mut Draft<'_>) -> Result<(), Located> {
    if let Some(node) = service.take("stop_signal") {
        let signal = node.text()?.to_uppercase();
        let name = match signal.as_str() {
            "1" => "HUP",
            "2" => "INT",
            "3" => "QUIT",
            "15" => "TERM",
            name => name.strip_prefix("SIG").unwrap_or(name),
        };
        draft.set("stop_signal", format!("SIG{name}"), &node);
    }
    if let Some(node) = service.take("stop_grace_period") {
        let millis = values::millis(node.text()?);
        let millis = millis.ok_or_else(|| node.expected("a duration such as 1m30s"))?;
        draft.set("stop_within", values::duration(millis.max(1)), &node);
    }
    let differs = |node: &Node| !matches!(node.as_text(), Some("always" | "unless-stopped"));
    for node in [service.take("restart").filter(differs), deploy.take("restart_policy")] {
        let Some(node) = node else { continue };
        draft.notes.left_out(&node, "the program is restarted whenever it exits, even with 0");
    }
    Ok(())
}
