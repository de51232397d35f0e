//! The three kinds of provider, and the requests to them.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use quorate_core::procedures::dns::{Api, Plan, ProviderError, Response, cloudflare, hetzner};
use quorate_runtime_tokio::web::api::JsonApi;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::command;

/// The time after which a publication fails.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Text that is never printed.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub(crate) struct SecretText(pub(crate) String);

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}

/// What directs visitors to the servers.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DnsProvider")]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Provider {
    /// Cloudflare's DNS.
    Cloudflare { token: SecretText, api_url: Option<String> },
    /// A floating IP of Hetzner Cloud.
    Hetzner { token: SecretText, floating_ip: IpAddr, api_url: Option<String> },
    /// A script that begins with `#!`.
    Command { script: SecretText, token: Option<SecretText> },
}

impl Provider {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Provider::Cloudflare { .. } => "cloudflare",
            Provider::Hetzner { .. } => "hetzner",
            Provider::Command { .. } => "command",
        }
    }

    pub(crate) fn floating_ip(&self) -> Option<IpAddr> {
        match self {
            Provider::Hetzner { floating_ip, .. } => Some(*floating_ip),
            Provider::Cloudflare { .. } | Provider::Command { .. } => None,
        }
    }

    /// Checks what can be checked without changing anything.
    pub(crate) async fn check(&self) -> Result<(), String> {
        let checked = async {
            match self {
                Provider::Cloudflare { token, api_url } => {
                    cloudflare::check(&Client::new(api_url, cloudflare::URL, token)?).await
                }
                Provider::Hetzner { token, floating_ip, api_url } => {
                    hetzner::check(&Client::new(api_url, hetzner::URL, token)?, *floating_ip).await
                }
                Provider::Command { script, .. } => command::interpreter(&script.0)
                    .map(drop)
                    .map_err(|error| ProviderError::Unsuitable(error.to_string())),
            }
        };
        self.bounded(checked).await
    }

    pub(super) async fn publish(&self, plan: &Plan) -> Result<Vec<String>, String> {
        let published = async {
            match self {
                Provider::Cloudflare { token, api_url } => {
                    cloudflare::publish(&Client::new(api_url, cloudflare::URL, token)?, plan).await
                }
                Provider::Hetzner { token, floating_ip, api_url } => {
                    let client = Client::new(api_url, hetzner::URL, token)?;
                    hetzner::publish(&client, *floating_ip, plan).await
                }
                Provider::Command { script, token } => {
                    let ran = command::run(&script.0, token.as_ref().map(|it| &*it.0), plan).await;
                    ran.map(|()| Vec::new()).map_err(|it| ProviderError::Unanswered(it.to_string()))
                }
            }
        };
        self.bounded(published).await
    }

    /// Limits the time of `work`, and makes its error one line without the token.
    async fn bounded<T>(
        &self,
        work: impl Future<Output = Result<T, ProviderError>>,
    ) -> Result<T, String> {
        let late = |_| format!("it has not finished within {TIMEOUT:?}");
        let result = timeout(TIMEOUT, Box::pin(work)).await.map_err(late)?;
        let token = match self {
            Provider::Cloudflare { token, .. } | Provider::Hetzner { token, .. } => Some(token),
            Provider::Command { token, .. } => token.as_ref(),
        };
        result.map_err(|error| {
            let text = error.to_string();
            let token = token.filter(|it| !it.0.is_empty());
            let text = token.map(|it| text.replace(&it.0, "[token]")).unwrap_or(text);
            text.replace(char::is_control, " ")
        })
    }
}

struct Client(JsonApi);

impl Client {
    fn new(url: &Option<String>, usual: &str, token: &SecretText) -> Result<Client, ProviderError> {
        let api = JsonApi::new(url.as_deref().unwrap_or(usual), &token.0);
        api.map(Client).map_err(|error| ProviderError::Unsuitable(error.to_string()))
    }
}

impl Api for Client {
    async fn send(&self, path: &str, body: Option<String>) -> Result<Response, String> {
        let (status, body) = self.0.send(path, body).await.map_err(|error| error.to_string())?;
        Ok(Response { status, body })
    }

    async fn sleep(&self, ms: u64) {
        sleep(Duration::from_millis(ms)).await;
    }
}
