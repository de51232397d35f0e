//! Where the [ingress](crate::definition::ingress) sends a request.
//!
//! Every node with an ingress derives its routes from its view of the registry, which may be stale.
//! That is safe, because the node of an instance admits a connection only while the instance is
//! ready, and a request that was refused has not been sent.
//!
//! That node also waits for the connections to close before it stops the program, so the report
//! `stopping` is the only signal that draining needs. Without a quorum that report reaches nobody,
//! and the stop waits for `http.drain`. If the node proxied HTTP a second time, its refusal would
//! come only after the body.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_machine::NodeId;

use crate::definition::ingress::certificate::Certificate;
use crate::definition::ingress::path::PathPrefix;
use crate::definition::ingress::{Destination, HostName, Http, Tcp};
use crate::definition::{Definition, MAX_LISTED};
use crate::record::{AWAITING_TRAFFIC, FAILED_CHECK, Report, State, View};
use crate::update::withheld_builds;
use crate::values::{Name, Ready, ValidationError};

pub mod table;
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
        self.destinations().filter_map(|it| Some(self.locate(&it)?.1)).collect()
    }

    /// Returns everything to which the ingress connects.
    pub fn destinations(&self) -> impl Iterator<Item = Destination> {
        let paths = self.http.iter().flat_map(Http::paths);
        let routes = paths.filter(|it| it.route.is_some()).map(|it| it.destination());
        let tcp = self.tcp.iter().map(|tcp| Destination::Tcp(tcp.listen));
        self.http.iter().map(|_| Destination::Http).chain(routes).chain(tcp)
    }

    /// Returns a destination's service, if this is a stack, and its port. Returns `None` if it is not in
    /// this definition, so that an ingress reaches no other port.
    #[must_use]
    pub fn locate(&self, destination: &Destination) -> Option<(Option<&String>, u16)> {
        let service = |listen| self.stack.as_ref().and_then(|it| it.forwarded_service(listen));
        let listen = match destination {
            Destination::Http => None,
            Destination::Tcp(listen) => Some(*listen),
            Destination::Path { path, stripped } => {
                // With another prefix removed, the request would name another page.
                let served =
                    self.http.as_ref()?.serving(path).filter(|it| it.stripped == *stripped)?;
                if let Some(route) = served.route {
                    return Some((route.service.as_ref().or(service(None)), route.port));
                }
                None
            }
        };
        Some((service(listen), self.forwarded_port(listen)?))
    }

    /// Returns those of them that are on the machine. A stack's are inside its containers.
    fn host_ports(&self) -> BTreeSet<u16> {
        if self.stack.is_some() { BTreeSet::new() } else { self.program_ports() }
    }

    pub(crate) fn check_ingress(&self) -> Result<(), ValidationError> {
        let wrong = |why: &str| Err(ValidationError(why.to_string()));
        if self.program_ports().contains(&0) || self.tcp.iter().any(|it| it.listen == 0) {
            return wrong("the ports in `http` and `tcp` must be 1 to 65535");
        }
        if self.tcp.len() > MAX_LISTED {
            return Err(ValidationError(format!("`tcp` can have at most {MAX_LISTED} entries")));
        }
        for (index, Tcp { listen, .. }) in self.tcp.iter().enumerate() {
            let mut taken = self.tcp[..index].iter().map(|it| it.listen).chain(self.host_ports());
            if taken.any(|port| port == *listen) {
                return Err(ValidationError(format!(
                    "`tcp`: port {listen} is used twice. The ingress and the program may share a \
                     machine, so `listen` must differ from every other port"
                )));
            }
        }
        let Some(http) = &self.http else { return Ok(()) };
        if !(1..=MAX_LISTED).contains(&http.host.len()) {
            return Err(ValidationError(format!("`http.host` must have 1 to {MAX_LISTED} names")));
        }
        http.hold.check("http.hold", 0..=MAX_WAIT_MS)?;
        http.drain.check("http.drain", 0..=MAX_WAIT_MS)?;
        self.check_paths(http)?;
        check_redirects(http)?;
        let has_wildcard = http.names().any(|host| host.as_str().starts_with('*'));
        match (http.https, &http.certificate) {
            (false, _) if http.allow_http => {
                wrong("`http.allow_http` has no use with `https = false`")
            }
            (false, Some(_)) => wrong("`http.certificate` has no use with `https = false`"),
            (true, None) if has_wildcard => wrong(
                "`http.host`: a name with `*` needs your own `certificate`, or `https = false`",
            ),
            _ => Ok(()),
        }
    }

    fn check_paths(&self, http: &Http) -> Result<(), ValidationError> {
        if http.path.len().max(http.routes.len()) > MAX_LISTED {
            let why =
                format!("`http.path` and `http.routes` can have at most {MAX_LISTED} entries");
            return Err(ValidationError(why));
        }
        if http.strip_path && http.path.is_empty() {
            return Err(ValidationError(
                "`http.strip_path` needs a `path`, as in \"/blog\"".into(),
            ));
        }
        let mut seen = BTreeSet::new();
        if let Some(path) = http.paths().map(|it| it.path).find(|path| !seen.insert(path.clone())) {
            return Err(ValidationError(format!(
                "`http`: the path {path} has two destinations: remove one"
            )));
        }
        for service in http.routes.iter().filter_map(|it| it.service.as_deref()) {
            let why = "`http.routes`: only a Compose project has a `service`: remove it";
            self.stack
                .as_ref()
                .ok_or_else(|| ValidationError(why.into()))?
                .service(Some(service))?;
        }
        Ok(())
    }
}

fn check_redirects(http: &Http) -> Result<(), ValidationError> {
    let why = if http.redirect_from.len() > MAX_LISTED {
        format!("it can have at most {MAX_LISTED} names")
    } else if let Some(host) = http.redirect_from.iter().find(|it| http.host.contains(it)) {
        format!("{host} is also in `host`: remove it from one of them")
    } else if !http.redirect_from.is_empty() && http.host[0].as_str().starts_with('*') {
        "it leads to the first name in `host`, which cannot have a `*`".into()
    } else {
        return Ok(());
    };
    Err(ValidationError(format!("`http.redirect_from`: {why}")))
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
    let wants_https =
        view.app(name).and_then(|it| it.definition.http.as_ref()).is_some_and(|it| it.https);
    let plain = previous
        .filter(|(http, host)| wants_https && !http.https && !is_certified(view, name, host));
    plain.map(|(_, host)| host).collect()
}

/// Returns the application whose record and settings are those of the certificate for a host name of
/// `name`. Applications that share a name share its certificate, and one's own comes before ACME.
#[must_use]
pub fn certificate_owner<'a>(view: &'a View, name: &'a Name, host: &HostName) -> &'a Name {
    let rank = |definition: &Definition| {
        let (http, _) = hosts(definition).find(|(http, own)| http.https && *own == host)?;
        // The owner stays the same when another application joins, because it may have an order in progress.
        let key = (definition.name.clone(), host.clone());
        Some((http.certificate.is_none(), !view.deployments().certificates.contains_key(&key)))
    };
    let sharing = view.apps().filter_map(|(name, app)| Some((rank(&app.definition)?, name)));
    sharing.min().map_or(name, |(_, owner)| owner)
}

/// Returns the record of the certificate for a host name of `name`.
#[must_use]
pub fn certificate<'a>(view: &'a View, name: &Name, host: &HostName) -> Option<&'a Certificate> {
    let owner = certificate_owner(view, name, host);
    view.deployments().certificates.get(&(owner.clone(), host.clone()))
}

fn is_certified(view: &View, name: &Name, host: &HostName) -> bool {
    certificate(view, name, host).is_some_and(|it| it.validity_ms.is_some() || it.secret.is_some())
}

fn hosts(of: &Definition) -> impl Iterator<Item = (&Http, &HostName)> {
    of.http.iter().flat_map(|http| http.names().map(move |host| (http, host)))
}

/// Returns a host name under which both serve the same path. Different paths may overlap, because the
/// longer one wins.
fn shared_address<'a>(
    one: &Definition,
    other: &'a Definition,
) -> Option<(&'a HostName, PathPrefix)> {
    let (one, other) = one.http.as_ref().zip(other.http.as_ref())?;
    let host = other.names().find(|host| one.names().any(|own| own == *host))?;
    let shared = other.paths().find(|it| one.paths().any(|own| own.path == it.path))?;
    Some((host, shared.path))
}

/// Checks that no other application has one of the host names or ports of `definition`. A version
/// that is on trial may be rolled back, so the names of its predecessor stay taken.
pub(crate) fn check_unique(view: &View, definition: &Definition) -> Result<(), ValidationError> {
    let ingresses = view.deployments().ingress.values().filter(|it| it.is_on_loopback);
    let mut taken = ingresses.flat_map(|it| [it.http, it.https]).flatten();
    if let Some(port) = taken.find(|port| definition.host_ports().contains(port)) {
        return Err(ValidationError(format!(
            "an ingress listens on port {port}: `port` is the one on which the program itself listens"
        )));
    }
    for (name, app) in view.apps().filter(|(name, _)| **name != definition.name) {
        let previous = crate::update::Trial::of(view, name).map(|trial| &trial.update.previous);
        for other in [&app.definition].into_iter().chain(previous) {
            if let Some((host, path)) = shared_address(definition, other) {
                return Err(ValidationError(format!(
                    "`{name}` already has the host name {host}{}: remove it there first, or give one \
                     of them another `http.path`",
                    path.as_str()
                )));
            }
            let is_taken = |tcp: &&Tcp| other.forwarded_port(Some(tcp.listen)).is_some();
            if let Some(tcp) = definition.tcp.iter().find(is_taken) {
                let port = tcp.listen;
                return Err(ValidationError(format!(
                    "`{name}` already listens on port {port}: choose another"
                )));
            }
            if let Some(port) = shared_port(definition, other) {
                if definition.tcp.iter().chain(&other.tcp).any(|tcp| tcp.listen == port) {
                    return Err(ValidationError(format!(
                        "`{name}` also uses port {port}, and every ingress listens on a `tcp` port: choose another"
                    )));
                }
                return Err(ValidationError(format!(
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
