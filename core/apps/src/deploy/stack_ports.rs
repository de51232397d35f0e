//! Keeps a stack's published ports apart from those of the other applications and of the ingress.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use crate::definition::Definition;
use crate::program::backend::Port;
use crate::record::View;
use crate::routing::are_apart;
use crate::update::Trial;
use crate::values::ValidationError;

/// Returns the ports that an application takes on the machine that runs it, as in `8080/tcp`.
fn on_its_machine(definition: &Definition) -> BTreeSet<String> {
    if let Some(stack) = &definition.stack {
        return stack.services.values().flat_map(|it| it.ports.iter().cloned()).collect();
    }
    let published = definition.ports.iter().filter_map(|it| Port::read(it));
    let published = published.map(|it| format!("{}/{}", it.host, it.protocol));
    published.chain(definition.program_ports().into_iter().map(tcp)).collect()
}

/// Returns the ports that every ingress takes for an application.
fn on_every_machine(definition: &Definition) -> BTreeSet<String> {
    definition.tcp.iter().map(|it| tcp(it.listen)).collect()
}

fn tcp(port: u16) -> String {
    format!("{port}/tcp")
}

fn shared(one: &Definition, other: &Definition) -> Option<String> {
    let mut taken = on_every_machine(other);
    if !are_apart(one, other) && !are_apart(other, one) {
        taken.extend(on_its_machine(other));
    }
    let clash = on_its_machine(one).intersection(&taken).next().cloned();
    clash.or_else(|| on_every_machine(one).intersection(&on_its_machine(other)).next().cloned())
}

/// Checks the pairs of `definition` and another application in which at least one is a stack.
pub(crate) fn check(view: &View, definition: &Definition) -> Result<(), ValidationError> {
    let ingresses = view.deployments().ingress.values().filter(|it| it.is_on_loopback);
    let mut of_ingress = on_every_machine(definition);
    of_ingress.extend(ingresses.flat_map(|it| [it.http, it.https]).flatten().map(tcp));
    if definition.stack.is_some()
        && let Some(port) = on_its_machine(definition).intersection(&of_ingress).next()
    {
        return Err(ValidationError(format!(
            "it publishes port {port}, on which the ingress listens: give it a host name with \
             `--host`, so that the ingress serves it, or publish another port"
        )));
    }
    for (name, app) in view.apps().filter(|(name, _)| **name != definition.name) {
        let previous = Trial::of(view, name).map(|trial| &trial.update.previous);
        let versions = [&app.definition].into_iter().chain(previous);
        let mut versions = versions.filter(|it| it.stack.is_some() || definition.stack.is_some());
        if let Some(port) = versions.find_map(|other| shared(definition, other)) {
            return Err(ValidationError(format!(
                "`{name}` already has port {port}, and both may run on one machine: publish another \
                 port, or set `place.apart_from`"
            )));
        }
    }
    Ok(())
}
