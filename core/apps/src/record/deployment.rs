//! The records of deploys, jobs, releases, certificates and ingress nodes. Earlier versions ignore their keys.
//!
//! ```text
//! .quorate/app/NAME/deploy/NUMBER     a Deploy
//! .quorate/app/NAME/job/JOB           a History
//! .quorate/app/NAME/release           Releases
//! .quorate/app/NAME/removed           the Definition of a removed stack
//! .quorate/app/NAME/certificate/HOST  a Certificate
//! .quorate/node/NODE/ingress          an IngressNode
//! ```

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::deploy::Deploy;
use super::stop::Stop;
use super::{APPS, NODES, RESTORING, put};
use crate::definition::Definition;
use crate::definition::ingress::HostName;
use crate::definition::ingress::certificate::Certificate;
use crate::definition::jobs::History;
use crate::definition::release::Releases;
use crate::values::{Id, Name};

/// The listeners of a node's ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct IngressNode {
    /// The port for HTTP.
    pub http: Option<u16>,
    /// The port for HTTPS.
    pub https: Option<u16>,
    /// Whether it listens on loopback too, where programs do.
    pub is_on_loopback: bool,
    /// The URL of the ACME directory from which it orders certificates.
    pub acme_directory: String,
    /// The TCP ports of applications on which it cannot listen, each with the cause.
    pub unavailable: BTreeMap<u16, String>,
    /// Always set, because version 0.3 takes an ingress without it for an older one.
    pub has_routes: bool,
}

/// Returns the ACME directory on which all nodes with HTTPS agree. While an operator is changing it, they
/// must not replace each other's certificates.
pub fn common_directory<'a>(nodes: impl Iterator<Item = &'a IngressNode>) -> Option<&'a str> {
    let mut all = nodes.filter(|it| it.https.is_some()).map(|it| it.acme_directory.as_str());
    let first = all.next()?;
    all.all(|it| it == first).then_some(first)
}

/// Returns the key of a job's [`History`].
#[must_use]
pub fn job_key(app: &Name, job: &Name) -> String {
    format!("{APPS}{app}/job/{job}")
}

/// Returns the key of an application's [`Releases`].
#[must_use]
pub fn release_key(app: &Name) -> String {
    format!("{APPS}{app}/release")
}

/// Returns the key of a removed stack's definition.
#[must_use]
pub fn removed_key(app: &Name) -> String {
    format!("{APPS}{app}/removed")
}

/// Returns the key that keeps an application from starting until a restore has replaced all its
/// databases.
#[must_use]
pub fn restoring_key(app: &Name) -> String {
    format!("{RESTORING}{app}")
}

/// Returns the key of a host name's [`Certificate`].
#[must_use]
pub fn certificate_key(app: &Name, host: &HostName) -> String {
    format!("{APPS}{app}/certificate/{host}")
}

/// Returns the key of a node's [`IngressNode`].
#[must_use]
pub fn ingress_key(node: NodeId) -> String {
    format!("{NODES}{node}/ingress")
}

/// These records in a [`View`](super::View).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deployments {
    /// The deploys, by application and number.
    pub deploys: BTreeMap<(Name, u64), Deploy>,
    /// The history of each job, by application and job.
    pub jobs: BTreeMap<(Name, Name), History>,
    /// The releases of each application.
    pub releases: BTreeMap<Name, Releases>,
    /// The last version of each removed stack.
    pub removed: BTreeMap<Name, Definition>,
    /// The certificates, by application and host name.
    pub certificates: BTreeMap<(Name, HostName), Certificate>,
    /// The nodes that had an ingress when they last ran.
    pub ingress: BTreeMap<NodeId, IngressNode>,
    /// The stops that are in progress or did not end cleanly, by application and node.
    pub stops: BTreeMap<(Name, NodeId), Stop>,
    /// The applications with an unfinished restore of several databases.
    pub restoring: BTreeSet<Name>,
}

impl Deployments {
    /// Applies a key's new value. Returns `None` if the key is not one of these.
    pub(super) fn take(&mut self, key: &[u8], value: Option<&[u8]>) -> Option<()> {
        let key = core::str::from_utf8(key).ok()?;
        if let Some(rest) = key.strip_prefix(NODES) {
            let Id(node) = rest.strip_suffix("/ingress")?.parse().ok()?;
            put(&mut self.ingress, node, value);
            return Some(());
        }
        if let Some(app) = key.strip_prefix(RESTORING) {
            let app = app.parse().ok()?;
            match value {
                Some(_) => self.restoring.insert(app),
                None => self.restoring.remove(&app),
            };
            return Some(());
        }
        let (app, rest) = key.strip_prefix(APPS)?.split_once('/')?;
        let app: Name = app.parse().ok()?;
        match rest.split_once('/') {
            None if rest == "release" => put(&mut self.releases, app, value),
            None if rest == "removed" => put(&mut self.removed, app, value),
            Some(("deploy", number)) => put(&mut self.deploys, (app, number.parse().ok()?), value),
            Some(("job", job)) => put(&mut self.jobs, (app, job.parse().ok()?), value),
            Some(("stop", node)) => put(&mut self.stops, (app, node.parse::<Id>().ok()?.0), value),
            Some(("certificate", host)) => {
                put(&mut self.certificates, (app, host.parse().ok()?), value);
            }
            _ => return None,
        }
        Some(())
    }
}
