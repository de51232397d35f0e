//! Selects the services that become applications, and orders them by their dependencies.

use std::collections::BTreeSet;

use crate::error::{Located, Problem};
use crate::note::{FLATTEN, NoteKind, Notes};
use crate::source::Source;
use crate::yaml::Node;

/// Maximum number of services in a file.
const MAX_SERVICES: usize = 256;

/// A service that is to be converted.
pub(crate) struct Service {
    /// Its key in the Compose file.
    pub(crate) key: String,
    /// The application's name.
    pub(crate) name: String,
    /// The settings that are not converted yet.
    pub(crate) node: Node,
    /// The keys of the services that start before it.
    pub(crate) dependencies: Vec<String>,
    pub(crate) notes: Notes,
}

/// Returns the services in an order in which they can start, and reports those that are left out.
pub(crate) fn select(
    services: Node,
    source: &Source<'_>,
    notes: &mut Notes,
) -> Result<Vec<Service>, Located> {
    let line = services.line;
    let mut entries = services.into_entries()?;
    entries.retain(|(key, _)| !key.starts_with("x-"));
    if entries.len() > MAX_SERVICES {
        return Err(Located(line, Problem::TooLarge(MAX_SERVICES, "services")));
    }
    let mut selected: Vec<Service> = Vec::new();
    let mut run_once = BTreeSet::new();
    for (key, node) in entries {
        if !node.is_map() {
            return Err(node.expected("a mapping with the service's settings"));
        }
        let mut service = Service {
            name: application_name(&key),
            key,
            node: Node { key: String::new(), ..node },
            dependencies: Vec::new(),
            notes: Notes::default(),
        };
        if let Some(why) = obstacle(&mut service.node, source)? {
            left_out(&service, &why, notes);
            continue;
        }
        if selected.iter().any(|other| other.name == service.name) {
            return Err(Located(service.node.line, Problem::SameName(service.name)));
        }
        take_dependencies(&mut service, &mut run_once)?;
        selected.push(service);
    }
    for service in selected.extract_if(.., |service| run_once.contains(&service.key)) {
        let why = "it runs once, but an application is restarted when it exits; run it yourself, \
                   or as the `release` command of the application that waits for it";
        left_out(&service, why, notes);
    }
    order(selected)
}

pub(crate) fn left_out(service: &Service, why: &str, notes: &mut Notes) {
    let message = format!("the service `{}` (line {}): {why}", service.key, service.node.line);
    notes.add(NoteKind::LeftOut, message);
}

/// Returns why a service is not converted.
fn obstacle(service: &mut Node, source: &Source<'_>) -> Result<Option<String>, Located> {
    let profiles = service.take("profiles").unwrap_or_default().into_entries()?;
    if let Some((first, _)) = profiles.first()
        && !profiles.iter().any(|(profile, _)| source.has_profile(profile))
    {
        return Ok(Some(format!("add `--profile {first}` to convert it")));
    }
    Ok(service.get("extends").map(|_| format!("it has `extends`: {FLATTEN}")))
}

fn application_name(key: &str) -> String {
    let name = key.to_lowercase().replace(|char: char| !char.is_ascii_alphanumeric(), "-");
    name.trim_matches('-').to_owned()
}

/// Takes `depends_on` and `links`. Adds the dependencies that must have exited to `run_once`.
fn take_dependencies(
    service: &mut Service,
    run_once: &mut BTreeSet<String>,
) -> Result<(), Located> {
    for (key, mut node) in service.node.take("depends_on").unwrap_or_default().into_entries()? {
        if node.take_text("condition")?.is_some_and(|it| it == "service_completed_successfully") {
            run_once.insert(key.clone());
        }
        if node.take_flag("restart")? == Some(true) {
            service.notes.left_out(&node, "`restart`: it keeps running when this one restarts");
        }
        // A dependency that is not converted is dropped in either case.
        node.take("required");
        service.notes.leftovers(node);
        service.dependencies.push(key);
    }
    let mut known = BTreeSet::from_iter(service.dependencies.iter().cloned());
    for link in service.node.take_list("links") {
        let text = link.text()?;
        let (key, alias) = text.split_once(':').unwrap_or((text, text));
        if alias != key {
            service.notes.left_out(&link, &format!("the alias `{alias}` does not resolve"));
        }
        if known.insert(key.to_owned()) {
            service.dependencies.push(key.to_owned());
        }
    }
    Ok(())
}

fn order(services: Vec<Service>) -> Result<Vec<Service>, Located> {
    let keys: BTreeSet<String> = services.iter().map(|service| service.key.clone()).collect();
    let with_awaited = |service: Service| {
        let awaited = service.dependencies.iter().filter(|key| keys.contains(*key)).cloned();
        (BTreeSet::from_iter(awaited), service)
    };
    let mut waiting = Vec::from_iter(services.into_iter().map(with_awaited));
    let mut ordered = Vec::new();
    while let Some((_, first)) = waiting.first() {
        let Some(next) = waiting.iter().position(|(awaited, _)| awaited.is_empty()) else {
            return Err(Located(first.node.line, Problem::Cycle(first.key.clone())));
        };
        let (_, service) = waiting.remove(next);
        for (awaited, _) in &mut waiting {
            awaited.remove(&service.key);
        }
        ordered.push(service);
    }
    Ok(ordered)
}
