//! Keeps the [record](Certificate) of a host name's certificate up to date, and orders one when it is due.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_apps::definition::ingress::HostName;
use quorate_apps::definition::ingress::certificate::{Certificate, RenewalInformation, is_current};
use quorate_apps::record::View;
use quorate_apps::record::deployment::{certificate_key, common_directory};
use quorate_apps::routing::{certificate_owner, served_hosts};
use quorate_cluster::client::{ClusterError, Connection};
use quorate_machine::{NodeId, Time};

use crate::Registry;

/// How long a certificate may be unreadable here before it is replaced, because its readers are gone.
const UNREADABLE_MS: u64 = 300_000;

/// The start and the end of a certificate's validity, in milliseconds since the Unix epoch.
pub type Validity = (u64, u64);

/// One host name that needs a certificate.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Wanted {
    /// The host name.
    pub host: HostName,
    /// The key of its record.
    pub key: String,
    /// The record when the view was read.
    pub record: Certificate,
    /// The secret that has the certificate.
    pub secret: String,
    /// Whether the operator provides it.
    pub is_own: bool,
}

/// What this node has found in a host name's secret.
#[derive(Clone, Debug)]
pub enum Found {
    /// The secret is not set.
    Nothing,
    /// It has not been encrypted for this node since this time.
    Unreadable(Time),
    /// It is no certificate for the host name, for this reason.
    Invalid(String),
    /// It has this validity, and this ACME directory has issued it, if that is known.
    Valid(Validity, Option<String>),
}

/// Why an order has failed.
#[derive(Clone, Debug)]
pub struct OrderFailure {
    /// The message for the operator.
    pub problem: String,
    /// The time that the authority has asked to wait, in milliseconds, or zero.
    pub delay_ms: u64,
}

/// This node's client of a certificate authority.
pub trait Authority {
    /// Returns the URL of its ACME directory.
    fn directory(&self) -> &str;
    /// Returns the members of the cluster that this node cannot reach.
    async fn absent_nodes(&self) -> Result<Vec<NodeId>, ClusterError>;
    /// Orders a certificate, and stores it in its secret. Gives up before the claim expires.
    async fn order(&self, wanted: &Wanted) -> Result<Validity, OrderFailure>;
    /// Asks when to renew the certificate. Returns `None` if the authority does not say.
    async fn renewal_information(&self, wanted: &Wanted) -> Option<RenewalInformation>;
}

/// Returns the host names that need a certificate.
#[must_use]
pub fn wanted(view: &View) -> Vec<Wanted> {
    let mut all = Vec::<Wanted>::new();
    for (app, _) in view.apps() {
        for (http, host) in served_hosts(view, app).into_iter().filter(|(http, _)| http.https) {
            // Applications that share a name must not each order its certificate.
            if certificate_owner(view, app, host) != app || all.iter().any(|it| it.host == *host) {
                continue;
            }
            let record = view.deployments().certificates.get(&(app.clone(), host.clone()));
            let own = http.certificate.as_ref().map(ToString::to_string);
            all.push(Wanted {
                host: host.clone(),
                key: certificate_key(app, host),
                record: record.cloned().unwrap_or_default(),
                is_own: own.is_some(),
                secret: own.unwrap_or_else(|| format!("certificate:{host}")),
            });
        }
    }
    all
}

/// Records what was `found`, and orders a certificate if that is due. `now` is from the clock of
/// [`Found::Unreadable`]. A node must not call this again for the host name before it has returned.
pub async fn reconcile<C: Connection>(
    registry: &Registry<C>,
    authority: &impl Authority,
    wanted: &Wanted,
    found: &Found,
    now: Time,
) -> Result<(), ClusterError> {
    let me = registry.cluster().me();
    let now_ms = registry.cluster().wall().0;
    let Some(mut record) = review(wanted, found, now, now_ms) else { return Ok(()) };
    let directory = authority.directory();
    if record.directory.as_ref().is_some_and(|issuer| issuer != directory) {
        // Nodes with different directories would replace each other's certificates without end.
        let view = registry.heard().await?;
        if common_directory(view.deployments().ingress.values()).is_some_and(|it| it == directory) {
            record.require_directory(directory);
        }
    }
    if record.is_claimed() {
        let absent = authority.absent_nodes().await?;
        // This node does not get here during an order, so a claim of its own is from an earlier run.
        record.expire_claim(|node| node == me || absent.contains(&node), now_ms);
    }
    let is_due = !wanted.is_own && record.is_due(now_ms);
    if is_due {
        record.claim(me, now_ms);
    }
    let inquires = !wanted.is_own && record.claim_inquiry(now_ms);
    if record == wanted.record {
        return Ok(());
    }
    // If the stored record differs, this node's findings are older than it.
    let replace =
        |stored: &mut Certificate| (*stored == wanted.record).then(|| stored.clone_from(&record));
    let is_stored = registry.update(&wanted.key, replace).await?.is_some();
    bug!(order_is_not_claimed => let is_stored = true);
    if is_stored && is_due {
        order(registry, authority, wanted).await?;
    } else if is_stored && inquires {
        inquire(registry, authority, wanted, record.validity_ms).await?;
    }
    Ok(())
}

/// Records when the authority wants the certificate with this validity to be renewed.
async fn inquire<C: Connection>(
    registry: &Registry<C>,
    authority: &impl Authority,
    wanted: &Wanted,
    validity: Option<Validity>,
) -> Result<(), ClusterError> {
    let Some(information) = authority.renewal_information(wanted).await else { return Ok(()) };
    let now_ms = registry.cluster().wall().0;
    // A node's ID is a public key, so its bytes are random.
    let id = registry.cluster().me().0;
    let random = id.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    let note = |record: &mut Certificate| {
        if record.validity_ms == validity {
            record.on_information(information, random, now_ms);
        }
    };
    registry.update(&wanted.key, note).await
}

/// Returns the record with this node's findings, or `None` while it must leave the record to other nodes.
fn review(wanted: &Wanted, found: &Found, now: Time, now_ms: u64) -> Option<Certificate> {
    let Wanted { secret, is_own, .. } = wanted;
    let mut record = wanted.record.clone();
    match (found, is_own) {
        (Found::Unreadable(since), false) if now >= since.after_ms(UNREADABLE_MS) => {
            record.validity_ms = None;
        }
        (Found::Unreadable(_), _) => return None,
        (Found::Valid(validity, _), true) if !is_current(*validity, now_ms) => {
            let why = if now_ms < validity.0 { "is not valid yet" } else { "has expired" };
            record.problem = format!("the certificate in the secret {secret} {why}");
        }
        (Found::Valid(validity, issuer), _) => {
            if !is_own {
                record.adopt(issuer.as_deref());
            }
            record.set_validity(*validity);
            record.secret = Some(secret.clone());
            if *is_own || record.failures == 0 {
                record.problem.clear();
            }
        }
        (Found::Invalid(why), true) => {
            let effect = "so a node that restarts has no certificate";
            record.problem = format!("the secret {secret} is unusable, {effect}: {why}");
        }
        (Found::Nothing, true) => record.problem = format!("the secret {secret} is not set"),
        (Found::Nothing | Found::Invalid(_), false) => {
            record.validity_ms = None;
            // Without a failed order, the problem was that of the operator's own certificate.
            if record.failures == 0 {
                record.problem.clear();
            }
        }
    }
    Some(record)
}

/// Orders a certificate that this node has claimed, and records the result.
async fn order<C: Connection>(
    registry: &Registry<C>,
    authority: &impl Authority,
    wanted: &Wanted,
) -> Result<(), ClusterError> {
    let ordered = authority.order(wanted).await;
    let now_ms = registry.cluster().wall().0;
    let note = |record: &mut Certificate| match &ordered {
        Ok(validity) => {
            record.on_issued(*validity, now_ms);
            record.directory = Some(authority.directory().into());
        }
        Err(OrderFailure { problem, delay_ms }) => {
            record.on_failed(problem.clone(), now_ms);
            record.postpone(*delay_ms, now_ms);
        }
    };
    registry.update(&wanted.key, note).await
}
