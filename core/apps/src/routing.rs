//! Where the [ingress](crate::ingress) sends a request.
//!
//! Every node with an ingress derives its routes from its view of the registry, which may be stale.
//! That is safe, because the node of an instance admits a connection only while the instance is
//! ready, and a request that was refused has not been sent.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use quorate_machine::NodeId;

use crate::definition::{Definition, MAX_LISTED};
use crate::ingress::{HostName, Http, Tcp};
use crate::record::{AWAITING_TRAFFIC, FAILED_CHECK, Report, State, View};
use crate::update::withheld_builds;
use crate::words::{Name, Ready, Wrong};

#[cfg(test)]
mod tests;

/// Maximum `hold` and `drain`, in milliseconds.
const MAX_WAIT_MS: u64 = 600_000;

impl Definition {
    /// Makes a program count as ready only once it accepts requests, unless it has another check.
    pub(crate) fn await_http_port(&mut self) {
        if let (Some(http), Ready::Started) = (&self.http, &self.ready) {
            self.ready = Ready::Tcp(http.port);
        }
    }

    /// Returns the port to which the ingress forwards its TCP port `listen`, or else HTTP.
    #[must_use]
    pub fn forwarded_port(&self, listen: Option<u16>) -> Option<u16> {
        match listen {
            None => self.http.as_ref().map(|http| http.port),
            Some(listen) => self.tcp.iter().find(|tcp| tcp.listen == listen).map(|tcp| tcp.port),
        }
    }

    /// Returns the program's ports to which the ingress forwards.
    #[must_use]
    pub fn program_ports(&self) -> BTreeSet<u16> {
        self.http.iter().map(|http| http.port).chain(self.tcp.iter().map(|tcp| tcp.port)).collect()
    }

    /// Returns those of them that are on the machine. A stack's are inside its containers.
    fn host_ports(&self) -> BTreeSet<u16> {
        if self.stack.is_some() { BTreeSet::new() } else { self.program_ports() }
    }

    pub(crate) fn check_ingress(&self) -> Result<(), Wrong> {
        let wrong = |why: &str| Err(Wrong(why.to_string()));
        if self.program_ports().contains(&0) || self.tcp.iter().any(|it| it.listen == 0) {
            return wrong("the ports in `http` and `tcp` must be 1 to 65535");
        }
        if self.tcp.len() > MAX_LISTED {
            return Err(Wrong(format!("`tcp` can have at most {MAX_LISTED} entries")));
        }
        for (index, Tcp { listen, .. }) in self.tcp.iter().enumerate() {
            let mut taken = self.tcp[..index].iter().map(|it| it.listen).chain(self.host_ports());
            if taken.any(|port| port == *listen) {
                return Err(Wrong(format!(
                    "`tcp`: port {listen} is used twice. The ingress and the program may share a \
                     machine, so `listen` must differ from every other port"
                )));
            }
        }
        let Some(http) = &self.http else { return Ok(()) };
        if !(1..=MAX_LISTED).contains(&http.host.len()) {
            return Err(Wrong(format!("`http.host` must have 1 to {MAX_LISTED} names")));
        }
        http.hold.check("http.hold", 0..=MAX_WAIT_MS)?;
        http.drain.check("http.drain", 0..=MAX_WAIT_MS)?;
        let has_wildcard = http.host.iter().any(|host| host.as_str().starts_with('*'));
        match (http.https, &http.certificate) {
            (false, Some(_)) => wrong("`http.certificate` has no use with `https = false`"),
            (true, None) if has_wildcard => wrong(
                "`http.host`: a name with `*` needs your own `certificate`, or `https = false`",
            ),
            _ => Ok(()),
        }
    }
}

/// Returns the host names at which an application is served, each with its settings.
#[must_use]
pub fn served_hosts<'a>(view: &'a View, name: &Name) -> Vec<(&'a Http, &'a HostName)> {
    let own = view.app(name).into_iter().flat_map(|app| hosts(&app.definition));
    own.chain(former_hosts(view, name)).collect()
}

/// Returns the names that the last change has replaced by one that has no certificate yet. They
/// are still served, so that a mistyped name or a wrong DNS record does not take the site down.
#[must_use]
pub fn former_hosts<'a>(view: &'a View, name: &Name) -> Vec<(&'a Http, &'a HostName)> {
    let Some(update) = view.update(name) else { return Vec::new() };
    let has = |of: &Definition, host| hosts(of).any(|(_, own)| own == host);
    let is_certified = |host| is_certified(view, name, host);
    let is_waiting = hosts(&update.current)
        .any(|(http, host)| http.https && !has(&update.previous, host) && !is_certified(host));
    let is_free = |host| !view.apps().any(|(_, app)| has(&app.definition, host));
    hosts(&update.previous)
        .filter(|&(http, host)| is_waiting && (!http.https || is_certified(host)) && is_free(host))
        .collect()
}

/// Returns the names that were served without HTTPS before the last change. They still are until they
/// have a certificate, so that turning it on does not take the site down.
#[must_use]
pub fn plain_hosts<'a>(view: &'a View, name: &Name) -> Vec<&'a HostName> {
    let previous = view.update(name).into_iter().flat_map(|update| hosts(&update.previous));
    let plain = previous.filter(|(http, host)| !http.https && !is_certified(view, name, host));
    plain.map(|(_, host)| host).collect()
}

fn is_certified(view: &View, name: &Name, host: &HostName) -> bool {
    let record = view.deployments().certificates.get(&(name.clone(), host.clone()));
    record.is_some_and(|it| it.validity_ms.is_some() || it.secret.is_some())
}

fn hosts(of: &Definition) -> impl Iterator<Item = (&Http, &HostName)> {
    of.http.iter().flat_map(|http| http.host.iter().map(move |host| (http, host)))
}

/// Checks that no other application has one of the host names or ports of `definition`. A version
/// that is on trial may be rolled back, so the names of its predecessor stay taken.
pub(crate) fn check_unique(view: &View, definition: &Definition) -> Result<(), Wrong> {
    let own_hosts: Vec<&HostName> = hosts(definition).map(|(_, host)| host).collect();
    let ingresses = view.deployments().ingress.values().filter(|it| it.is_on_loopback);
    let mut taken = ingresses.flat_map(|it| [it.http, it.https]).flatten();
    if let Some(port) = taken.find(|port| definition.host_ports().contains(port)) {
        return Err(Wrong(format!(
            "an ingress listens on port {port}: `port` is the one on which the program itself listens"
        )));
    }
    for (name, app) in view.apps().filter(|(name, _)| **name != definition.name) {
        let previous = crate::update::Trial::of(view, name).map(|trial| &trial.update.previous);
        for other in [&app.definition].into_iter().chain(previous) {
            if let Some((_, host)) = hosts(other).find(|(_, host)| own_hosts.contains(host)) {
                return Err(Wrong(format!(
                    "`{name}` already has the host name {host}: remove it there first"
                )));
            }
            let is_taken = |tcp: &&Tcp| other.forwarded_port(Some(tcp.listen)).is_some();
            if let Some(tcp) = definition.tcp.iter().find(is_taken) {
                let port = tcp.listen;
                return Err(Wrong(format!(
                    "`{name}` already listens on port {port}: choose another"
                )));
            }
            if let Some(port) = shared_port(definition, other) {
                if definition.tcp.iter().chain(&other.tcp).any(|tcp| tcp.listen == port) {
                    return Err(Wrong(format!(
                        "`{name}` also uses port {port}, and every ingress listens on a `tcp` port: choose another"
                    )));
                }
                return Err(Wrong(format!(
                    "`{name}` also uses port {port}, and would get this application's requests on a \
                     node that runs both: choose another port, or set `place.apart_from`"
                )));
            }
        }
    }
    Ok(())
}

/// Returns a port that one application forwards and the other could take on the same machine.
fn shared_port(one: &Definition, other: &Definition) -> Option<u16> {
    let has_port = |of: &Definition, port: u16| {
        of.stack.is_none() && of.ready == Ready::Tcp(port) || of.host_ports().contains(&port)
    };
    let conflict = |own: &Definition, other: &Definition| {
        let is_apart = are_apart(own, other) || are_apart(other, own);
        // The ingress listens on every node.
        let listened = own.tcp.iter().map(|tcp| tcp.listen);
        listened
            .chain(own.host_ports().into_iter().filter(|_| !is_apart))
            .find(|it| has_port(other, *it))
    };
    conflict(one, other).or_else(|| conflict(other, one))
}

pub(crate) fn are_apart(one: &Definition, other: &Definition) -> bool {
    let [own, others] = [one, other].map(|it| &it.place.nodes);
    let are_listed = !own.is_empty() && !others.is_empty();
    one.place.apart_from.contains(&other.name)
        || are_listed && !own.iter().any(|node| others.contains(node))
}

/// What the ingress may send to an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Availability {
    /// Any request.
    Healthy,
    /// Requests only while no instance is healthy, because its last health check failed.
    Failing,
    /// No new request, but it still answers those that it has.
    Draining,
}

/// Returns the instances of an application that can answer, each with the time of its last change of
/// state.
pub fn instances<'a>(
    view: &'a View,
    name: &Name,
) -> impl Iterator<Item = (NodeId, Availability, u64)> + 'a {
    // A report gives one reason, so probation or a failed check hides that traffic is withheld.
    let withheld = withheld_builds(view, name);
    let is_withheld = move |report: &Report| {
        report.why == AWAITING_TRAFFIC
            || withheld.as_ref().is_some_and(|it| it.contains(&report.build))
    };
    let availability = move |report: &Report| match report.state {
        State::Ready if is_withheld(report) => Some(Availability::Draining),
        State::Ready if report.why.starts_with(FAILED_CHECK) => Some(Availability::Failing),
        State::Ready => Some(Availability::Healthy),
        State::Stopping => Some(Availability::Draining),
        _ => None,
    };
    let reports = view.live_reports(name);
    reports.into_iter().filter_map(move |(node, it)| Some((node, availability(it)?, it.since_ms)))
}
