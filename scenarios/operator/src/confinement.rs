//! What a confined `shop` can and cannot do with its access token.

use std::rc::Rc;
use std::time::Duration;

use serde_json::Value;
use tokio::os::Process;

use crate::http::{self, Curl, Response};
use crate::plan::{HOSTS, Host};
use crate::report::{require, say};
use crate::shop::Credentials;
use crate::world::{World, eventually, insist};

pub const SETTINGS: &str = "user = \"nobody\"\nconfine = { subscribe = [\"billing.>\"] }\n";

/// Time within which a local event must arrive.
const EVENT_TIME: Duration = Duration::from_secs(10);

/// Requests that must be refused.
const FORBIDDEN: &[&str] = &[
    "GET /v1/stores/main/keys/probe",
    "PUT /v1/stores/main/keys/shopping 1",
    "GET /v1/stores/main/watch?prefix=key/",
    "GET /v1/registry/keys/probe",
    "DELETE /v1/registry/keys/probe",
    "GET /v1/registry/keys?prefix=key/",
    "PUT /v1/registry/keys/shop/run?fence=job:1 1",
    "GET /v1/registry/names/job",
    "DELETE /v1/registry/names/job?token=1",
    "POST /v1/events/billing.paid 1",
    "POST /v1/events/shop.sold?app=web 1",
    "GET /v1/events?subject=%3E",
    "GET /v1/call/web/",
    "GET /v1/apps",
    "POST /v1/apps/web/stop",
];

impl Credentials {
    pub fn new(host: Host, node: Process, env: &Value) -> Credentials {
        let variable = |name: &str| env[name].as_str().unwrap_or_default();
        let (url, token) = (variable("QUORATE_URL"), variable("QUORATE_ACCESS_TOKEN"));
        require!(
            Isolation,
            url.ends_with(":4480") && !token.is_empty(),
            "shop starts on {} without a token, or with the URL `{url}`",
            HOSTS[host]
        );
        let fence = format!("{}:{}", variable("QUORATE_NAME"), variable("QUORATE_TOKEN"));
        Credentials { host, node, header: http::bearer(token), fence }
    }

    async fn request(&self, request: &str) -> Response {
        http::request(self.host, request, &[&self.header]).await
    }

    /// Makes a request that is allowed. It may fail for other reasons, which the error describes.
    async fn allowed(&self, world: &World, request: &str) -> Result<Response, String> {
        let response = self.request(request).await;
        let is_refused = response.status == 401 || response.body.contains("is confined");
        let shop = world.shop.borrow();
        let current = shop.running.get(&self.host).and_then(|it| it.credentials.as_ref());
        let is_valid =
            current.is_some_and(|it| it.header == self.header && it.node.code().is_none());
        let why = format!("shop on {} cannot `{request}`: {response:?}", HOSTS[self.host]);
        require!(Isolation, !is_refused || !is_valid, "{why}");
        if response.is_ok() { Ok(response) } else { Err(why) }
    }

    /// Makes a request that must fail. Returns an error unless it fails with `status`.
    async fn forbidden(&self, request: &str, status: u16) -> Result<(), String> {
        let response = self.request(request).await;
        let why = format!("`{request}` by shop on {} gets {response:?}", HOSTS[self.host]);
        require!(Isolation, !response.is_ok(), "{why}");
        if response.status == status { Ok(()) } else { Err(why) }
    }

    async fn use_keys_and_lock(&self, world: &World) -> Result<(), String> {
        let fenced = format!("PUT /v1/registry/keys/shop/run?fence={} 1", self.fence);
        for request in ["PUT /v1/stores/main/keys/shop/run 1", &fenced] {
            self.allowed(world, request).await?;
        }
        for listing in ["GET /v1/stores/main/keys", "GET /v1/registry/keys"] {
            let listed = self.allowed(world, listing).await?.body;
            let keys = Vec::from_iter(listed.split("\"key\":\"").skip(1));
            let is_own = keys.iter().all(|key| key.starts_with("shop/"));
            require!(Isolation, is_own, "`{listing}` shows shop the keys of others: {listed}");
            if keys.is_empty() {
                return Err(format!("`{listing}` does not show shop its key: {listed}"));
            }
        }
        let granted = self.allowed(world, "POST /v1/registry/leases {\"ttl_ms\":5000}").await?;
        let lease = &granted.document()["lease"];
        let lock = |name| format!("POST /v1/registry/names/{name} {{\"lease\":{lease}}}");
        self.allowed(world, &lock("shop/job")).await?;
        self.forbidden(&lock("job"), 403).await?;
        self.allowed(world, &format!("DELETE /v1/registry/leases/{lease}")).await.map(drop)
    }

    async fn use_events(&self, world: &World) -> Result<(), String> {
        let stream = Curl::start(self.host, "GET /v1/events", &[&self.header]);
        let receives = async |text: &str| {
            let has_arrived = async || stream.response().body.contains(text);
            let has_arrived = eventually(EVENT_TIME, has_arrived).await;
            has_arrived.then_some(()).ok_or_else(|| format!("shop does not receive `{text}`"))
        };
        receives("live").await?;
        for subject in ["payroll.paid", "billing.paid"] {
            world.look(self.host, &format!("event publish {subject} 1")).await;
        }
        self.allowed(world, "POST /v1/events/shop.sold 1").await?;
        receives("billing.paid").await?;
        receives("shop.sold").await?;
        let events = stream.response().body;
        require!(Isolation, !events.contains("payroll"), "shop receives others' events: {events}");
        Ok(())
    }
}

/// Uses the token of a program that has just started. Faults may make any request fail.
pub async fn on_start(world: Rc<World>, credentials: Credentials) {
    let choice = madsim::rand::random::<u32>() as usize % FORBIDDEN.len();
    let _ = credentials.forbidden(FORBIDDEN[choice], 403).await;
    let _ = credentials.use_keys_and_lock(&world).await;
}

/// Checks the tokens of the running program and its predecessors, in a healthy system.
pub async fn verify(world: &World) {
    say("# shop and its predecessors use their tokens");
    let check = async || {
        let current = world.shop.borrow().running.values().find_map(|it| it.credentials.clone());
        let current = current.ok_or("shop does not run")?;
        current.use_keys_and_lock(world).await?;
        current.use_events(world).await?;
        for request in FORBIDDEN {
            current.forbidden(request, 403).await?;
        }
        let granted = world.look(current.host, "reg lease grant --ttl 5s --json").await;
        let lease = granted.document()["lease"].as_u64().ok_or(granted.stderr)?;
        current.forbidden(&format!("DELETE /v1/registry/leases/{lease}"), 404).await
    };
    insist(check).await;
    let former = std::mem::take(&mut world.shop.borrow_mut().former_credentials);
    for credentials in former {
        insist(async || {
            let response = credentials.request("GET /v1/stores/main/keys").await;
            let name = HOSTS[credentials.host];
            let why = format!("the token of a program that has ended on {name} gets {response:?}");
            if response.status == 401 { Ok(()) } else { Err(why) }
        })
        .await;
    }
}
