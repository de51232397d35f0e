//! Serves each host name's certificate, and is the host of [`reconcile`], which orders them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_app_host::secrets::{Known, Secrets};
use quorate_core::apps::definition::ingress::HostName;
use quorate_core::apps::definition::ingress::certificate::{
    CLAIM_MS, Certificate, RenewalInformation, is_current,
};
use quorate_core::apps::record::View;
use quorate_core::apps::record::deployment::certificate_key;
use quorate_core::machine::{NodeId, Time};
use quorate_core::procedures::certificates::{
    Authority, Found, OrderFailure, Validity, Wanted, reconcile, wanted,
};
use quorate_runtime_tokio::clock::Clock;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::node::cluster::{ClusterError, Read};
use quorate_secrets::Sealed;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use crate::acme::{self, OrderError};
use crate::{Shared, lock, pem};

/// Interval at which the certificates are checked while nothing changes.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time allowed for an order. It ends before its claim does.
const ORDER_TIMEOUT: Duration = Duration::from_millis(CLAIM_MS * 3 / 4);

/// The certificates that this node serves, by host name.
#[derive(Debug, Default)]
pub(crate) struct Certificates(Mutex<BTreeMap<String, Arc<CertifiedKey>>>);

impl Certificates {
    pub(crate) fn find(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let all = lock(&self.0);
        HostName::candidates(host).iter().find_map(|name| all.get(name)).cloned()
    }
}

/// Chooses the certificate for one connection.
#[derive(Debug)]
pub(crate) struct Resolver {
    pub(crate) certificates: Arc<Certificates>,
    /// The address to which the client has connected.
    pub(crate) address: Option<IpAddr>,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // A load balancer's check accepts any certificate. One of a site would tell every scanner its name.
        static ANONYMOUS: LazyLock<Option<Arc<CertifiedKey>>> = LazyLock::new(|| {
            pem::self_signed()
                .inspect_err(|error| warn!(%error, "cannot serve TLS without a name"))
                .ok()
        });
        if let Some(name) = hello.server_name() {
            return self.certificates.find(name);
        }
        // A client sends no name for an IP address. Behind NAT, that address is not this node's own.
        let all = lock(&self.certificates.0);
        let exact = self.address.and_then(|it| all.get(&it.to_string()));
        let of_address =
            || all.iter().find(|(host, _)| host.parse::<IpAddr>().is_ok()).map(|(_, it)| it);
        exact.or_else(of_address).or_else(|| ANONYMOUS.as_ref()).cloned()
    }
}

/// Returns the answer to the pending challenge `token`, whichever node has placed the order.
pub(crate) async fn answer(shared: &Shared, host: &str, token: &str) -> Option<String> {
    let host = host.parse().ok()?;
    let key = certificate_key(shared.routes.borrow().table.certificate_owner(&host)?, &host);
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

pub(crate) async fn maintain(shared: &Shared, mut view: watch::Receiver<View>, acme: acme::Client) {
    let secrets = Secrets::new(&shared.node);
    let clock = Clock::start();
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
            let all =
                load_all(shared, wanted, &changes.borrow_and_update(), &mut cache, clock.now());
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
        let registry = Registry::new(shared.node.cluster());
        let issuer = Issuer { shared, acme };
        while found.changed().await.is_ok() {
            let all = found.borrow_and_update().clone();
            for (wanted, found) in all {
                if let Err(error) =
                    reconcile(&registry, &issuer, &wanted, &found, clock.now()).await
                {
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
    now: Time,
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
                    Some(None) => Found::Unreadable(now),
                    Some(Some(Err(error))) => Found::Invalid(error.to_string()),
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

struct Issuer<'a> {
    shared: &'a Shared,
    acme: acme::Client,
}

impl Issuer<'_> {
    fn identifier(&self, host: &HostName) -> Option<instant_acme::CertificateIdentifier<'static>> {
        pem::identifier(self.shared.certificates.find(host.as_str())?.cert.first()?)
    }
}

impl Authority for Issuer<'_> {
    fn directory(&self) -> &str {
        &self.acme.directory
    }

    async fn absent_nodes(&self) -> Result<Vec<NodeId>, ClusterError> {
        let members = self.shared.node.cluster().status().await?.members;
        Ok(members.iter().filter(|it| !it.reachable).map(|it| it.node).collect())
    }

    async fn renewal_information(&self, wanted: &Wanted) -> Option<RenewalInformation> {
        let answer = self.acme.renewal_information(&self.identifier(&wanted.host)?).await;
        answer
            .inspect_err(|error| debug!(host = %wanted.host, %error, "no renewal information"))
            .ok()
    }

    async fn order(&self, wanted: &Wanted) -> Result<Validity, OrderFailure> {
        let host = &wanted.host;
        let order = async {
            let is_own = wanted.record.directory.as_ref() == Some(&self.acme.directory);
            let replaced = self.identifier(host).filter(|_| is_own);
            let issued = self.acme.order(host, &wanted.key, replaced).await?;
            let (_, validity) = pem::load(issued.expose(), host)?;
            Secrets::new(&self.shared.node).set(&wanted.secret, &issued).await?;
            info!(%host, "a certificate was issued");
            Ok(validity)
        };
        timeout(ORDER_TIMEOUT, order).await.unwrap_or(Err(OrderError::TimedOut)).map_err(|error| {
            warn!(%host, %error, "cannot get a certificate");
            let seconds = if let OrderError::Postponed(it) = &error { it.seconds } else { 0 };
            OrderFailure { problem: error.to_string(), delay_ms: seconds.saturating_mul(1_000) }
        })
    }
}
