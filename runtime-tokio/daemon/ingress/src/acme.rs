//! Orders a certificate by ACME, with the HTTP challenge.

use std::error::Error;
use std::net::IpAddr;
use std::path::Path;
use std::pin::Pin;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::header::RETRY_AFTER;
use hyper::http::response::Parts;
use hyper::{Request, Response, StatusCode};
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, CertificateIdentifier, ChallengeType,
    ExternalAccountKey, HttpClient, Identifier, NewAccount, NewOrder, Order, OrderStatus, Problem,
    RetryPolicy,
};
use quorate_app_host::registry::Registry;
use quorate_app_host::secrets::{SecretError, Secrets};
use quorate_core::apps::definition::ingress::HostName;
use quorate_core::apps::definition::ingress::certificate::{Certificate, RenewalInformation};
use quorate_core::hash::Hash;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::node::cluster::ClusterError;
use quorate_secrets::Value;
use tracing::debug;

use crate::pem::{self, PemError};
use crate::{Config, StartError};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum size of the server's response, in bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// Maximum length of the server's explanation, which is stored, in characters.
const MAX_DETAIL_CHARS: usize = 400;
/// The only profile in which Let's Encrypt certifies an IP address.
const ADDRESS_PROFILE: &str = "shortlived";
const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(60));

/// Why no certificate was issued.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OrderError {
    #[error("{}", explain(.0))]
    Refused(Box<Problem>),
    #[error("the ACME server cannot be used: {0}")]
    Server(String),
    #[error(transparent)]
    Postponed(Postponed),
    #[error("the ACME server did not issue it in time")]
    TimedOut,
    #[error("the ACME server has issued an unusable certificate: {0}")]
    Unusable(#[from] PemError),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error("the challenge cannot be stored: {0}")]
    Registry(#[from] ClusterError),
}

/// A refusal that says when to try again. The ACME library does not pass that on.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{why}")]
pub(crate) struct Postponed {
    why: String,
    pub(crate) seconds: u64,
}

impl Postponed {
    fn of(head: &Parts, body: &[u8]) -> Option<Postponed> {
        let is_busy = [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE];
        if !is_busy.contains(&head.status) {
            return None;
        }
        let header = head.headers.get(RETRY_AFTER).and_then(|it| it.to_str().ok());
        let until = |date| {
            let date = httpdate::parse_http_date(date).ok()?.duration_since(UNIX_EPOCH).ok()?;
            Some(date.as_secs().saturating_sub(wall().0 / 1_000))
        };
        let seconds = header.and_then(|it| it.parse().ok().or_else(|| until(it))).unwrap_or(0);
        let why = match serde_json::from_slice(body) {
            Ok(problem) => explain(&problem),
            Err(_) => format!("the ACME server has answered with {}", head.status),
        };
        Some(Postponed { why, seconds })
    }
}

impl From<instant_acme::Error> for OrderError {
    fn from(error: instant_acme::Error) -> OrderError {
        match error {
            instant_acme::Error::Api(problem) => OrderError::Refused(Box::new(problem)),
            instant_acme::Error::Timeout(_) => OrderError::TimedOut,
            instant_acme::Error::Other(ref other)
                if let Some(it) = other.downcast_ref::<Postponed>() =>
            {
                OrderError::Postponed(it.clone())
            }
            other => {
                let causes =
                    std::iter::successors(Some::<&dyn Error>(&other), |error| (*error).source());
                OrderError::Server(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
            }
        }
    }
}

fn kind(problem: &Problem) -> &str {
    problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next()).unwrap_or_default()
}

fn explain(problem: &Problem) -> String {
    let cause = match kind(problem) {
        "dns" | "connection" | "unauthorized" | "incorrectResponse" => {
            "the certificate authority did not reach this cluster: the name's DNS records must point to \
             nodes with an ingress, and their port 80 must be open"
        }
        "externalAccountRequired" => {
            "the certificate authority needs an external account binding: set `acme_eab_key_id` and \
             `acme_eab_key_file`"
        }
        "rateLimited" => "the certificate authority limits the rate of orders",
        "rejectedIdentifier" => {
            "the certificate authority does not certify this name: set `http.certificate` or `http.https = false`"
        }
        _ => "the certificate authority has refused the order",
    };
    let detail = problem.detail.as_deref().unwrap_or(kind(problem));
    format!("{cause} ({})", detail.chars().take(MAX_DETAIL_CHARS).collect::<String>())
}

struct Http(reqwest::Client);

impl HttpClient for Http {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let client = self.0.clone();
        let exchange = async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await?.to_bytes();
            let response = client.execute(Request::from_parts(head, body).try_into()?).await?;
            let (head, body) = Response::from(response).into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?.to_bytes();
            if let Some(postponed) = Postponed::of(&head, &body) {
                return Err(postponed.into());
            }
            // An outage is often reported by a proxy, in HTML.
            if !head.status.is_success() && !body.trim_ascii_start().starts_with(b"{") {
                return Err(format!("it answered with {}", head.status).into());
            }
            Ok(BytesResponse { parts: head, body: Box::new(body) })
        };
        Box::pin(async { exchange.await.map_err(instant_acme::Error::Other) })
    }
}

pub(crate) struct Client {
    node: Node,
    pub(crate) directory: String,
    authorities: Vec<reqwest::Certificate>,
    email: Option<String>,
    binding: Option<ExternalAccountKey>,
}

fn read_binding(id: &str, path: &Path) -> Result<ExternalAccountKey, StartError> {
    let failed =
        |why: &dyn std::fmt::Display| StartError::Binding(path.to_owned(), why.to_string());
    let text = std::fs::read_to_string(path).map_err(|error| failed(&error))?;
    // Some authorities show the key in the other alphabet, or with padding.
    let text = text.trim_start_matches('\u{feff}').trim().trim_end_matches('=');
    let decoded = BASE64_URL_SAFE_NO_PAD.decode(text.replace('+', "-").replace('/', "_"));
    // The decoder's message would quote a part of the key.
    let key = decoded.ok().filter(|key| !key.is_empty());
    let key = key.ok_or_else(|| failed(&"it must have only the key, on one line"))?;
    Ok(ExternalAccountKey::new(id.to_owned(), &key))
}

impl Client {
    pub(crate) fn new(config: &Config, node: &Node) -> Result<Client, StartError> {
        let mut authorities = Vec::new();
        if let Some(path) = &config.acme_ca {
            let failed = |why: &dyn Error| StartError::Authority(path.clone(), why.to_string());
            let pem = std::fs::read(path).map_err(|error| failed(&error))?;
            authorities =
                reqwest::Certificate::from_pem_bundle(&quorate_platform::pem::normalize(&pem))
                    .map_err(|error| failed(&error))?;
            if authorities.is_empty() {
                return Err(failed(&PemError::NoChain));
            }
        }
        let directory = config.acme_directory.clone();
        let binding =
            config.acme_binding.as_ref().map(|(id, path)| read_binding(id, path)).transpose()?;
        Ok(Client {
            node: node.clone(),
            directory,
            authorities,
            email: config.acme_email.clone(),
            binding,
        })
    }

    /// Asks when the authority wants a certificate to be renewed.
    pub(crate) async fn renewal_information(
        &self,
        certificate: &CertificateIdentifier<'_>,
    ) -> Result<RenewalInformation, OrderError> {
        let (answer, retry_after) = self.account(false).await?.renewal_info(certificate).await?;
        let window = answer.suggested_window;
        let seconds =
            [window.start, window.end].map(|it| u64::try_from(it.unix_timestamp()).unwrap_or(0));
        let mut information = RenewalInformation::default();
        information.window_ms = seconds.map(|it| it.saturating_mul(1_000)).into();
        information.retry_after_ms = retry_after.as_secs().saturating_mul(1_000);
        Ok(information)
    }

    /// An order that names the certificate which it `replaces` is exempt from rate limits.
    async fn new_order(
        &self,
        host: &HostName,
        replaces: Option<CertificateIdentifier<'_>>,
    ) -> Result<Order, OrderError> {
        let address = host.as_str().parse::<IpAddr>().ok();
        let names = [address.map_or_else(|| Identifier::Dns(host.to_string()), Identifier::Ip)];
        let account = self.account(false).await?;
        let needs_profile =
            address.is_some() && account.profiles().any(|it| it.name == ADDRESS_PROFILE);
        let plain = || match needs_profile {
            true => NewOrder::new(&names).profile(ADDRESS_PROFILE),
            false => NewOrder::new(&names),
        };
        if let Some(replaced) = replaces {
            match account.new_order(&plain().replaces(replaced)).await.map_err(OrderError::from) {
                ended @ (Ok(_) | Err(OrderError::Postponed(_))) => return ended,
                // The authority may not know that extension, or an earlier order has replaced it.
                Err(error) => debug!(%host, %error, "ordering a certificate that replaces none"),
            }
        }
        match account.new_order(&plain()).await {
            Err(instant_acme::Error::Api(problem)) if kind(&problem) == "accountDoesNotExist" => {
                Ok(self.account(true).await?.new_order(&plain()).await?)
            }
            order => Ok(order?),
        }
    }

    /// Returns the chain and its key in PEM. The challenge is published in the [`Certificate`] at `record`.
    pub(crate) async fn order(
        &self,
        host: &HostName,
        record: &str,
        replaces: Option<CertificateIdentifier<'_>>,
    ) -> Result<Value, OrderError> {
        let mut order = self.new_order(host, replaces).await?;
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let unsupported = || OrderError::Server("it offers no HTTP challenge".to_owned());
            let mut challenge =
                authorization.challenge(ChallengeType::Http01).ok_or_else(unsupported)?;
            let pending =
                (challenge.token.clone(), challenge.key_authorization().as_str().to_owned());
            let publish = |record: &mut Certificate| record.challenge = Some(pending.clone());
            Registry::new(self.node.cluster()).update(record, publish).await?;
            challenge.set_ready().await?;
        }
        match order.poll_ready(&POLLING).await {
            Ok(OrderStatus::Ready) => {}
            other => {
                let failure =
                    failed_challenge(&mut order).await.or(other.err().map(OrderError::from));
                return Err(failure
                    .unwrap_or_else(|| OrderError::Server("the order is invalid".to_owned())));
            }
        }
        let key = order.finalize().await?;
        let chain = order.poll_certificate(&POLLING).await?;
        Ok(pem::compose(&self.directory, &chain, &key).into_bytes().into())
    }

    /// Returns the cluster's account, which is a secret. Creates one if there is none, or if `is_stale`.
    async fn account(&self, is_stale: bool) -> Result<Account, OrderError> {
        // This fails only if a provider is already installed.
        let _ = quorate_runtime_tokio::net::tls::crypto_provider().install_default();
        let mut http = reqwest::Client::builder().timeout(REQUEST_TIMEOUT).user_agent("quorate");
        if !self.authorities.is_empty() {
            http = http.tls_certs_only(self.authorities.clone());
        }
        let http = http.build().map_err(|error| instant_acme::Error::Other(error.into()))?;
        let builder = Account::builder_with_http(Box::new(Http(http)));
        let secrets = Secrets::new(&self.node);
        let name =
            format!("acme-account:{}", &Hash::of(self.directory.as_bytes()).to_string()[..16]);
        match secrets.open(&name).await {
            Ok(saved) if !is_stale => {
                let credentials =
                    serde_json::from_slice(saved.expose()).map_err(instant_acme::Error::from)?;
                return Ok(builder.from_credentials(credentials).await?);
            }
            Ok(_) | Err(SecretError::Missing(_) | SecretError::Unreadable(_)) => {}
            Err(error) => return Err(error.into()),
        }
        let contact = self.email.as_ref().map(|email| format!("mailto:{email}"));
        let contact = contact.as_deref();
        let new = NewAccount {
            contact: contact.as_slice(),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let (account, credentials) =
            builder.create(&new, self.directory.clone(), self.binding.as_ref()).await?;
        let saved = serde_json::to_vec(&credentials).map_err(instant_acme::Error::from)?;
        secrets.set(&name, &saved.into()).await?;
        Ok(account)
    }
}

/// Returns the challenge's error, which is more specific than the order's.
async fn failed_challenge(order: &mut Order) -> Option<OrderError> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    let state = authorization.refresh().await.ok()?;
    let problem = state.challenges.iter().find_map(|challenge| challenge.error.clone())?;
    Some(OrderError::Refused(Box::new(problem)))
}
