//! Provides each host name's certificate, and orders it when the [record](Certificate) says that it is due.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_app_host::secrets::{Known, Secrets};
use quorate_core::apps::ingress::HostName;
use quorate_core::apps::ingress::certificate::{CLAIM_MS, Certificate, is_current};
use quorate_core::apps::record::View;
use quorate_core::apps::record::deployment::{certificate_key, common_directory};
use quorate_core::apps::routing::served_hosts;
use quorate_core::apps::words::Name;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::node::cluster::{ClusterError, Read};
use quorate_secrets::Sealed;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use crate::acme::{self, OrderError};
use crate::pem::{self, PemError};
use crate::{Shared, lock};

/// Interval at which the certificates are checked while nothing changes.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time allowed for an order. It ends before its claim does.
const ORDER_TIMEOUT: Duration = Duration::from_millis(CLAIM_MS * 3 / 4);
/// How long a certificate may be unreadable here before it is replaced, because its readers are gone.
const UNREADABLE_TIMEOUT: Duration = Duration::from_secs(300);

/// The certificates that this node serves, by host name.
#[derive(Debug, Default)]
pub(crate) struct Certificates(Mutex<BTreeMap<String, Arc<CertifiedKey>>>);

impl Certificates {
    pub(crate) fn find(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let all = lock(&self.0);
        HostName::candidates(host).iter().find_map(|name| all.get(name)).cloned()
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.find(hello.server_name()?)
    }
}

/// Returns the answer to the pending challenge `token`, whichever node has placed the order.
pub(crate) async fn answer(shared: &Shared, app: &Name, host: &str, token: &str) -> Option<String> {
    let key = certificate_key(app, &host.parse().ok()?);
    for read in [Read::Local, Read::Linearizable] {
        let (_, item) = shared.node.cluster().get(key.clone(), read).await.ok()?;
        let record = item.and_then(|item| serde_json::from_slice::<Certificate>(&item.value).ok());
        if let Some((_, answer)) = record.and_then(|it| it.challenge).filter(|(it, _)| it == token)
        {
            return Some(answer);
        }
    }
    None
}

/// One host name that needs a certificate.
#[derive(Clone)]
struct Wanted {
    host: HostName,
    key: String,
    record: Certificate,
    /// The secret that has the certificate.
    secret: String,
    /// Whether the operator provides it.
    is_own: bool,
}

/// What this node has found in a host name's secret.
#[derive(Clone)]
enum Found {
    Nothing,
    Unreadable(Instant),
    Invalid(Arc<PemError>),
    /// Its validity, and the ACME directory that has issued it, if that is known.
    Valid((u64, u64), Option<String>),
}

fn wanted(view: &View) -> Vec<Wanted> {
    let mut all = Vec::new();
    for (app, _) in view.apps() {
        let secure = served_hosts(view, app).into_iter().filter(|(http, _)| http.https);
        all.extend(secure.map(|(http, host)| {
            Wanted {
                host: host.clone(),
                key: certificate_key(app, host),
                record: view
                    .deployments()
                    .certificates
                    .get(&(app.clone(), host.clone()))
                    .cloned()
                    .unwrap_or_default(),
                secret: http
                    .certificate
                    .as_ref()
                    .map_or_else(|| format!("certificate:{host}"), ToString::to_string),
                is_own: http.certificate.is_some(),
            }
        }));
    }
    all
}

pub(crate) async fn maintain(shared: &Shared, mut view: watch::Receiver<View>, acme: acme::Client) {
    let secrets = Secrets::new(&shared.node);
    let (known, mut changes) = watch::channel(Known::default());
    let (findings, mut found) = watch::channel(Vec::new());
    // Serving the certificates needs no quorum, and does not wait for an order.
    let load = async {
        let mut cache = BTreeMap::new();
        if view.changed().await.and(changes.changed().await).is_err() {
            return;
        }
        loop {
            let wanted = wanted(&view.borrow_and_update());
            let all = load_all(shared, wanted, &changes.borrow_and_update(), &mut cache);
            findings.send_replace(all);
            shared.has_certificates.cancel();
            tokio::select! {
                _ = view.changed() => {}
                _ = changes.changed() => {}
                () = sleep(INTERVAL) => {}
            }
        }
    };
    let renew = async {
        while found.changed().await.is_ok() {
            let all = found.borrow_and_update().clone();
            for (wanted, found) in all {
                if let Err(error) = reconcile(shared, &acme, &wanted, found).await {
                    debug!(host = %wanted.host, %error, "cannot record a certificate's state");
                }
            }
        }
    };
    tokio::select! {
        () = secrets.follow(&known) => {}
        () = load => {}
        () = renew => {}
    }
}

type Cache = BTreeMap<HostName, (Option<Sealed>, Found)>;

/// Decrypts the secrets that have changed. A certificate stays in use until a usable one replaces it.
fn load_all(
    shared: &Shared,
    all: Vec<Wanted>,
    known: &Known,
    cache: &mut Cache,
) -> Vec<(Wanted, Found)> {
    let mut earlier = std::mem::take(cache);
    let mut load = |wanted: Wanted| {
        let sealed = known.get(&wanted.secret);
        let unchanged =
            earlier.remove(&wanted.host).filter(|(before, _)| before.as_ref() == sealed);
        let mut is_postponed = false;
        let entry = unchanged.unwrap_or_else(|| {
            if let Some(former) = load_former(shared, &wanted, known) {
                lock(&shared.certificates.0).entry(wanted.host.to_string()).or_insert(former);
            }
            let value = sealed.map(|sealed| sealed.open(&wanted.secret, &shared.node.identity()));
            let issuer = value.as_ref().and_then(|it| pem::issuer(it.as_ref()?.expose()));
            let found =
                match value.map(|value| value.map(|it| pem::load(it.expose(), &wanted.host))) {
                    None => Found::Nothing,
                    Some(None) => Found::Unreadable(Instant::now()),
                    Some(Some(Err(error))) => Found::Invalid(Arc::new(error)),
                    Some(Some(Ok((certificate, validity)))) => {
                        let mut served = lock(&shared.certificates.0);
                        is_postponed = wanted.is_own
                            && !is_current(validity, wall().0)
                            && served.contains_key(wanted.host.as_str());
                        if !is_postponed {
                            served.insert(wanted.host.to_string(), certificate);
                        }
                        Found::Valid(validity, issuer)
                    }
                };
            (sealed.cloned(), found)
        });
        let found = entry.1.clone();
        // A postponed certificate is read again, because its validity may begin.
        cache.insert(wanted.host.clone(), (entry.0.filter(|_| !is_postponed), entry.1));
        (wanted, found)
    };
    let all = all.into_iter().map(&mut load).collect();
    earlier.keys().for_each(|host| drop(lock(&shared.certificates.0).remove(host.as_str())));
    all
}

/// Returns the certificate that a host name had before its definition named another source.
fn load_former(shared: &Shared, wanted: &Wanted, known: &Known) -> Option<Arc<CertifiedKey>> {
    let secret = wanted.record.secret.as_ref().filter(|it| **it != wanted.secret)?;
    let value = known.get(secret)?.open(secret, &shared.node.identity())?;
    Some(pem::load(value.expose(), &wanted.host).ok()?.0)
}

/// Brings a host name's record up to date, and orders its certificate if that is due.
async fn reconcile(
    shared: &Shared,
    acme: &acme::Client,
    wanted: &Wanted,
    found: Found,
) -> Result<(), ClusterError> {
    let registry = Registry::new(shared.node.cluster());
    let now_ms = wall().0;
    let mut record = wanted.record.clone();
    match (&found, wanted.is_own) {
        (Found::Unreadable(since), false) if since.elapsed() >= UNREADABLE_TIMEOUT => {
            record.validity_ms = None;
        }
        (Found::Unreadable(_), _) => return Ok(()),
        (Found::Valid(validity, _), true) if !is_current(*validity, now_ms) => {
            let why = if now_ms < validity.0 { "is not valid yet" } else { "has expired" };
            record.problem = format!("the certificate in the secret {} {why}", wanted.secret);
        }
        (Found::Valid(validity, issuer), is_own) => {
            if !is_own {
                record.adopt(issuer.as_deref());
            }
            record.validity_ms = Some(*validity);
            record.secret = Some(wanted.secret.clone());
            if is_own || record.failures == 0 {
                record.problem.clear();
            }
        }
        (Found::Invalid(error), true) => {
            let effect = "so a node that restarts has no certificate";
            record.problem = format!("the secret {} is unusable, {effect}: {error}", wanted.secret);
        }
        (Found::Nothing, true) => {
            record.problem = format!("the secret {} is not set", wanted.secret);
        }
        (Found::Nothing | Found::Invalid(_), false) => {
            record.validity_ms = None;
            // Without a failed order, the problem was that of the operator's own certificate.
            if record.failures == 0 {
                record.problem.clear();
            }
        }
    }
    if record.directory.as_ref().is_some_and(|issuer| *issuer != acme.directory) {
        let view = registry.heard().await?;
        let agreed = common_directory(view.deployments().ingress.values());
        if agreed == Some(&acme.directory) {
            record.require_directory(&acme.directory);
        }
    }
    expire_claim(shared, &mut record, now_ms).await?;
    let is_due = !wanted.is_own && record.is_due(now_ms);
    if is_due {
        record.claim(shared.node.id(), now_ms);
    }
    // If the stored record differs, this node's findings are older than it.
    let replace =
        |stored: &mut Certificate| (*stored == wanted.record).then(|| stored.clone_from(&record));
    if record == wanted.record || registry.update(&wanted.key, replace).await?.is_none() || !is_due
    {
        return Ok(());
    }
    place_order(shared, acme, wanted, &registry).await
}

/// Orders a certificate that this node has claimed, and records the result.
async fn place_order(
    shared: &Shared,
    acme: &acme::Client,
    wanted: &Wanted,
    registry: &Registry,
) -> Result<(), ClusterError> {
    let host = &wanted.host;
    let ordered = timeout(ORDER_TIMEOUT, order(shared, acme, wanted))
        .await
        .unwrap_or(Err(OrderError::TimedOut));
    match &ordered {
        Ok(_) => info!(%host, "a certificate was issued"),
        Err(error) => warn!(%host, %error, "cannot get a certificate"),
    }
    let now_ms = wall().0;
    let record = |record: &mut Certificate| match &ordered {
        Ok(validity) => {
            record.on_issued(*validity, now_ms);
            record.directory = Some(acme.directory.clone());
        }
        Err(error) => {
            record.on_failed(error.to_string(), now_ms);
            if let OrderError::Postponed(postponed) = error {
                record.postpone(postponed.seconds.saturating_mul(1_000), now_ms);
            }
        }
    };
    registry.update(&wanted.key, record).await
}

async fn expire_claim(
    shared: &Shared,
    record: &mut Certificate,
    now_ms: u64,
) -> Result<(), ClusterError> {
    if record.is_claimed() {
        let members = shared.node.cluster().status().await?.members;
        let is_away = |node| members.iter().any(|it| it.node == node && !it.reachable);
        // This node does not get here during an order, so a claim of its own is from an earlier run.
        record.expire_claim(|node| node == shared.node.id() || is_away(node), now_ms);
    }
    Ok(())
}

async fn order(
    shared: &Shared,
    acme: &acme::Client,
    wanted: &Wanted,
) -> Result<(u64, u64), OrderError> {
    let issued = acme.order(&wanted.host, &wanted.key).await?;
    let (_, validity) = pem::load(issued.expose(), &wanted.host)?;
    Secrets::new(&shared.node).set(&wanted.secret, &issued).await?;
    Ok(validity)
}
