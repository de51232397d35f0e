//! What all network listeners share: who the caller is, what [the policy](quorate_access) lets it do,
//! and how much of the node it may occupy. The control socket admits only the owner.

pub mod budget;
pub mod certificates;
pub mod connections;
mod leases;
mod rate;

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

pub use quorate_access::{Denial, Permission, Resource, Rights};
use quorate_access::{Principal, Trail, authorize, trail};
use quorate_app_host::{APP_TOKEN_PREFIX, Apps};
use quorate_core::apps::definition::confinement::Grant;
use quorate_core::hash::Hash;
use quorate_core::registry::kv::Keys;
use quorate_runtime_tokio::Node;
use tracing::{info, warn};

use super::audit::{self, Initiator};
use super::handles::NodeHandles;
use super::owner::{self, Owner};
use super::protocol::Failure;
use super::protocol::token::{Rate, TokenDoc};
use super::token::{self, Seen};
use rate::Rates;

/// Maximum number of refused handshakes and logins that are logged in each `REFUSAL_WINDOW`.
const MAX_LOGGED_REFUSALS: u32 = 10;
const REFUSAL_WINDOW: Duration = Duration::from_secs(60);

/// Maximum number of keys that the audit line of one write names.
const MAX_LOGGED_KEYS: usize = 16;

/// The tokens' use of their rate limits, by node and token. All listeners share it.
static RATES: LazyLock<Mutex<Rates>> = LazyLock::new(Mutex::default);

/// The authenticated sender of a request. The default has not authenticated.
#[derive(Clone, Debug, Default)]
pub struct Caller(Identity);

#[derive(Clone, Debug, Default)]
enum Identity {
    /// With the hash of the owner's token, if that was presented.
    Owner(Option<Hash>),
    Token(Arc<TokenDoc>),
    App(Arc<App>),
    User(Arc<Rights>),
    #[default]
    Anonymous,
}

struct App {
    grant: Arc<Grant>,
    prefix: String,
    /// The further prefixes that it has for this request.
    granted: Vec<String>,
    token: String,
}

/// Omits the token.
impl std::fmt::Debug for App {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.grant.fmt(f)
    }
}

/// Returns the policy's form of some registry keys.
#[must_use]
pub fn resource(keys: &Keys) -> Resource<'_> {
    match keys {
        Keys::One(key) => Resource::Name(key),
        Keys::Range { start, end } => Resource::Range { start, end: end.as_deref() },
    }
}

impl Caller {
    /// A client of a listener that trusts all.
    pub const OWNER: Caller = Caller(Identity::Owner(None));

    /// Returns an etcd user who has authenticated.
    #[must_use]
    pub fn user(rights: Rights) -> Caller {
        Caller(Identity::User(Arc::new(rights)))
    }

    /// Returns the caller of a request that concerns only `store`, which an application may have been granted.
    #[must_use]
    pub fn in_store(self, store: &str) -> Caller {
        match &self.0 {
            Identity::App(app) if app.grant.confinement.stores.iter().any(|it| it == store) => {
                Caller(Identity::App(Arc::new(App {
                    grant: Arc::clone(&app.grant),
                    prefix: app.prefix.clone(),
                    granted: vec![String::new()],
                    token: app.token.clone(),
                })))
            }
            _ => self,
        }
    }

    fn principal(&self) -> Principal<'_> {
        match &self.0 {
            Identity::Owner(_) => Principal::Owner,
            Identity::Token(token) if token.admin => Principal::Owner,
            Identity::Token(token) => Principal::Token {
                id: &token.id,
                prefix: &token.prefix.0,
                reads: !token.write_only,
                writes: !token.read_only,
            },
            Identity::App(app) => Principal::App { prefix: &app.prefix, granted: &app.granted },
            Identity::User(rights) => Principal::User(rights),
            Identity::Anonymous => Principal::Anonymous,
        }
    }

    /// Checks that the caller may perform an operation that needs `permission` on `resources`.
    pub fn authorize(
        &self,
        permission: Permission,
        resources: &[Resource<'_>],
    ) -> Result<(), Denial> {
        authorize(self.principal(), permission, resources)
    }

    /// Returns the message for a denial.
    #[must_use]
    pub fn explain(&self, denial: Denial) -> String {
        denial.explain(self.principal())
    }

    /// Audits a request that the policy has denied. `operation` is its id in the OpenAPI document.
    pub async fn audit_denial(
        &self,
        handles: &NodeHandles,
        from: Initiator,
        operation: &'static str,
    ) {
        if trail(self.principal(), Permission::Known, true) == Trail::Record {
            audit::denied(handles, from.by(self.actor()), operation).await;
        }
    }

    /// Audits a request that has succeeded. `describe` returns what it has changed.
    pub fn audit_success(&self, permission: Permission, describe: impl FnOnce() -> String) {
        if trail(self.principal(), permission, false) != Trail::Line {
            return;
        }
        let actor = self.actor();
        if audit::within_rate_limit(&actor) {
            let (by, token, name) = self.log_fields();
            info!(change = "write", whom = describe(), actor, by, token, name, "audit: done");
        }
    }

    /// Returns the fields `by`, `token` and `name` of the log lines about this caller.
    #[must_use]
    pub fn log_fields(&self) -> (&'static str, Option<&str>, Option<&str>) {
        match &self.0 {
            Identity::Token(token) => ("token", Some(&token.id), Some(&token.name)),
            Identity::App(app) => ("app", None, Some(app.grant.app.as_str())),
            Identity::User(rights) => ("user", None, Some(&rights.name)),
            Identity::Owner(_) | Identity::Anonymous => ("owner", None, None),
        }
    }

    /// Returns `from` with this caller as its sender.
    #[must_use]
    pub fn initiator(&self, from: Initiator) -> Initiator {
        if matches!(self.0, Identity::Owner(_)) { from } else { from.by(self.actor()) }
    }

    fn actor(&self) -> String {
        match &self.0 {
            Identity::Owner(_) => "owner".to_owned(),
            Identity::Token(token) if token.admin => {
                format!("token {} {}", token.id, token.name.escape_debug())
            }
            Identity::Token(token) => format!("token {}", token.id),
            Identity::App(app) => format!("app {}", app.grant.app),
            Identity::User(rights) => format!("user {}", rights.name.escape_debug()),
            Identity::Anonymous => "anonymous".to_owned(),
        }
    }

    /// Returns whether the caller has the owner's rights, as an admin token does.
    #[must_use]
    pub fn is_owner(&self) -> bool {
        self.principal() == Principal::Owner
    }

    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        matches!(self.0, Identity::Anonymous)
    }

    /// Returns the caller's access token, if it has one.
    #[must_use]
    pub fn token(&self) -> Option<&TokenDoc> {
        if let Identity::Token(token) = &self.0 { Some(token) } else { None }
    }

    /// Returns the caller's rights, if it is an etcd user.
    #[must_use]
    pub fn rights(&self) -> Option<&Rights> {
        if let Identity::User(rights) = &self.0 { Some(rights) } else { None }
    }

    /// Returns the caller's permissions, if it is an application.
    #[must_use]
    pub fn grant(&self) -> Option<&Grant> {
        if let Identity::App(app) = &self.0 { Some(&app.grant) } else { None }
    }

    /// Returns the prefix of the keys and names that the caller may use.
    #[must_use]
    pub fn prefix(&self) -> &[u8] {
        self.principal().prefix()
    }

    /// Returns the name under which the caller's leases are recorded, if it has a prefix.
    #[must_use]
    pub fn lease_owner(&self) -> Option<&str> {
        self.principal().lease_owner()
    }
}

/// What one request changes, for its audit line. Clones share it, and the default records nothing.
#[derive(Clone, Debug, Default)]
pub struct Written(Option<Arc<Notes>>);

#[derive(Debug, Default)]
struct Notes {
    renamed: OnceLock<(&'static str, &'static str)>,
    subjects: Mutex<Vec<String>>,
}

impl Written {
    #[must_use]
    pub fn by(caller: &Caller) -> Written {
        Written((!caller.is_owner()).then(Arc::default))
    }

    /// Notes a key, a lease or a revision.
    pub fn note(&self, subject: impl AsRef<[u8]>) {
        let Some(notes) = &self.0 else { return };
        let mut subjects = notes.subjects.lock().unwrap_or_else(PoisonError::into_inner);
        let subject = match subjects.len() < MAX_LOGGED_KEYS {
            true => subject.as_ref().escape_ascii().to_string(),
            false => "…".to_owned(),
        };
        if !subjects.contains(&subject) {
            subjects.push(subject);
        }
    }

    /// Logs the operation `from` as `to`, where one call stands for several of the HTTP API.
    pub fn rename(&self, from: &'static str, to: &'static str) {
        if let Some(notes) = &self.0 {
            notes.renamed.get_or_init(|| (from, to));
        }
    }

    /// Audits the request, which has succeeded, if it needed `needs` or has noted a change.
    pub fn audit(&self, caller: &Caller, needs: Permission, operation: &str) {
        let Some(Notes { renamed, subjects }) = self.0.as_deref() else { return };
        let operation = renamed.get().filter(|it| it.0 == operation).map_or(operation, |it| it.1);
        match &subjects.lock().unwrap_or_else(PoisonError::into_inner)[..] {
            [] => caller.audit_success(needs, || operation.to_owned()),
            all => {
                let subject = || format!("{operation} {}", all.join(" "));
                caller.audit_success(Permission::Write, subject);
            }
        }
    }
}

/// Why a token is not accepted.
#[derive(Debug)]
pub enum Rejection {
    /// With [`Code::Refused`](crate::protocol::Code::Refused) the token is invalid. Otherwise the node could not verify it.
    Failed(Failure),
    /// The token has exceeded its rate, and must wait this long.
    TooFast(Rate, Duration),
}

/// Verifies the tokens of one store, and applies their rate limits.
#[derive(Debug)]
pub struct Authenticator {
    node: Node,
    tokens: Seen,
    /// The node's applications, whose tokens are valid for every store.
    apps: Option<Apps>,
    /// The owner's credentials, if the listener accepts them. They too are valid for every store.
    owner: Option<Owner>,
}

impl Authenticator {
    #[must_use]
    pub fn new(node: Node, apps: Option<Apps>) -> Authenticator {
        Authenticator { node, tokens: Seen::default(), apps, owner: None }
    }

    /// Also accepts the tokens of `owner`.
    #[must_use]
    pub fn with_owner(self, owner: Option<Owner>) -> Authenticator {
        Authenticator { owner, ..self }
    }

    /// Returns whether `presented` has the form of an access token or of an application's token.
    #[must_use]
    pub fn recognizes(presented: &str) -> bool {
        presented.starts_with(APP_TOKEN_PREFIX) || token::token_in(presented).is_some()
    }

    /// Returns the bearer of a token that `peer` has presented.
    pub async fn bearer(&self, presented: &str, peer: SocketAddr) -> Result<Caller, Rejection> {
        let caller = match &self.owner {
            Some(owner) if presented.starts_with(owner::MARK) => {
                owner.check(presented).map(|hash| Caller(Identity::Owner(Some(hash))))
            }
            _ if presented.starts_with(APP_TOKEN_PREFIX) => self.application(presented),
            _ => {
                let token = token::check(&self.node, &self.tokens, presented).await;
                token.map(|token| Caller(Identity::Token(Arc::new(token))))
            }
        };
        let caller = caller.inspect_err(|why| match token::token_in(presented) {
            Some(id) => log_refusal("a token", peer, &format_args!("{why} (token {id})")),
            None => log_refusal("a token", peer, why),
        });
        let caller = caller.map_err(Rejection::Failed)?;
        if let Some(TokenDoc { id, rate: Some(rate), .. }) = caller.token() {
            let key = format!("{}/{id}", self.node.id().short());
            let mut rates = RATES.lock().unwrap_or_else(PoisonError::into_inner);
            let admitted = rates.admit(&key, *rate, Instant::now());
            drop(rates);
            if admitted.is_err() {
                log_refusal("a token", peer, &format_args!("it exceeds its rate (token {id})"));
            }
            admitted.map_err(|wait| Rejection::TooFast(*rate, wait))?;
        }
        Ok(caller)
    }

    /// Returns the application that has this token.
    pub fn application(&self, token: &str) -> Result<Caller, Failure> {
        let Some(grant) = self.apps.as_ref().and_then(|apps| apps.grant(token)) else {
            let message =
                "an application's token is valid only on its node, until its program stops";
            return Err(Failure::refused(message));
        };
        let granted = grant.confinement.keys.clone();
        let app = App { prefix: grant.prefix(), granted, grant, token: token.to_owned() };
        Ok(Caller(Identity::App(Arc::new(app))))
    }

    /// Checks that the caller's token has not been revoked or expired. A stream calls this before
    /// each message.
    pub async fn revalidate(&self, caller: &Caller) -> Result<(), Failure> {
        match &caller.0 {
            Identity::Token(token) => {
                token::check_again(&self.node, &self.tokens, &token.id).await.map(drop)
            }
            Identity::App(app) => self.application(&app.token).map(drop),
            Identity::Owner(Some(hash)) => {
                self.owner.as_ref().map_or(Ok(()), |owner| owner.revalidate(*hash))
            }
            Identity::Owner(None) | Identity::User(_) | Identity::Anonymous => Ok(()),
        }
    }
}

/// Logs that a handshake or a login is refused, unless too many have been lately.
pub fn log_refusal(what: &str, peer: SocketAddr, cause: &dyn Display) {
    static WINDOW: Mutex<Option<(Instant, u32)>> = Mutex::new(None);
    let mut window = WINDOW.lock().unwrap_or_else(PoisonError::into_inner);
    let ended = window.take_if(|(began, _)| began.elapsed() >= REFUSAL_WINDOW);
    let unlogged = ended.and_then(|(_, count)| count.checked_sub(MAX_LOGGED_REFUSALS));
    let (_, count) = window.get_or_insert_with(|| (Instant::now(), 0));
    *count = count.saturating_add(1);
    if *count <= MAX_LOGGED_REFUSALS {
        warn!(%peer, %cause, unlogged = unlogged.filter(|it| *it > 0), "refused {what}");
    }
}

/// Logs a failed TLS handshake, unless the client has merely checked that the port is open.
pub fn log_handshake_failure(peer: SocketAddr, error: &std::io::Error) {
    if error.kind() == std::io::ErrorKind::InvalidData {
        log_refusal("a TLS handshake", peer, error);
    }
}
