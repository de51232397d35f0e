//! Finds out who has sent a call, and puts its requests to the shared access policy. An etcd user is
//! an access token: its name, with the token as the password.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, ORIGIN};
use quorate_control::access::connections::Connection;
use quorate_control::access::{
    Caller, Denial, Permission, Rejection, Resource, log_refusal, resource,
};
use quorate_control::audit::Initiator;
use quorate_control::protocol::{Code, Failure};
use quorate_core::machine::sorted::SortedSet;
use quorate_platform::peer::open_socket;
use quorate_runtime_tokio::node::cluster::kv;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tonic::Status;

use crate::backend::Backend;
use crate::errors::{permission_denied, status};
use crate::proto::{AuthenticateRequest, AuthenticateResponse};

/// Interval at which the token of a call that waits is checked again.
const REVALIDATION_INTERVAL: Duration = Duration::from_secs(1);

/// One connection.
pub(crate) struct Client {
    peer: SocketAddr,
    here: SocketAddr,
    pub(crate) place: Connection,
    /// The uid of a local client. It is looked up once, and only if the node has confined programs.
    user: OnceCell<Option<u32>>,
}

impl Client {
    pub(crate) fn new(peer: SocketAddr, here: SocketAddr, place: Connection) -> Client {
        Client { peer, here, place, user: OnceCell::new() }
    }

    /// Identifies the client of a listener that needs no tokens. It may do everything, unless it is a
    /// confined program.
    async fn identify(&self, backend: &Backend) -> Result<Caller, Status> {
        let confined =
            backend.hosted.apps.as_ref().map(|it| it.confined_users()).unwrap_or_default();
        if confined.is_empty() {
            return Ok(Caller::OWNER);
        }
        let Client { peer, here, .. } = *self;
        let look_up = || async move {
            spawn_blocking(move || open_socket(peer, here)).await.ok()?.map(|it| it.user)
        };
        let user = *self.user.get_or_init(look_up).await;
        let is_local = peer.ip() == here.ip() || peer.ip().to_canonical().is_loopback();
        let mut tokens = confined.into_iter().filter(|(uid, _)| Some(*uid) == user);
        match (tokens.next(), tokens.next()) {
            // A local socket that has no user was closed before the lookup.
            (None, _) if user.is_some() || !is_local => Ok(Caller::OWNER),
            (Some((_, Some(token))), None) => {
                backend.authenticator.application(&token).map_err(|why| invalid_token(&why))
            }
            _ => Err(Status::permission_denied(
                "quorate: a confined application needs a user of its own, and must be running",
            )),
        }
    }
}

/// The sender of one call.
#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) caller: Caller,
    pub(crate) peer: SocketAddr,
    /// The first key that the call writes, for the audit line of a token.
    written: Option<Arc<OnceLock<Bytes>>>,
}

fn invalid_token(why: &Failure) -> Status {
    match why.code {
        Code::Refused => Status::unauthenticated("etcdserver: invalid auth token"),
        _ => Status::unavailable(format!("quorate: {}", why.message)),
    }
}

fn rejected(rejection: Rejection) -> Status {
    match rejection {
        Rejection::Failed(why) => invalid_token(&why),
        Rejection::TooFast(..) => Status::resource_exhausted("etcdserver: too many requests"),
    }
}

fn denied(denial: Denial) -> Status {
    match denial {
        Denial::Anonymous => Status::invalid_argument("etcdserver: user name is empty"),
        _ => permission_denied(),
    }
}

impl Access {
    pub(crate) fn anonymous(client: &Client) -> Access {
        Access { caller: Caller::default(), peer: client.peer, written: None }
    }

    pub(crate) async fn of(
        backend: &Backend,
        client: &Client,
        headers: &HeaderMap,
    ) -> Result<Access, Status> {
        let presented = headers.get("token").or_else(|| headers.get(AUTHORIZATION));
        let caller = match presented.and_then(|it| it.to_str().ok()) {
            Some(token) if backend.needs_tokens => {
                let bearer =
                    backend.authenticator.bearer(token.trim_start_matches("Bearer "), client.peer);
                Box::pin(bearer).await.map_err(rejected)?
            }
            None if backend.needs_tokens => return Ok(Access::anonymous(client)),
            // A browser sends any site's requests to any address that it can reach.
            _ if headers.contains_key(ORIGIN) => {
                let message = "quorate: a web page needs `etcd_auth = \"token\"`";
                return Err(Status::permission_denied(message));
            }
            _ => client.identify(backend).await?,
        };
        if let Err(full) = client.place.authenticated() {
            log_refusal("an etcd client", client.peer, &full);
            return Err(Status::resource_exhausted(full.to_string()));
        }
        let written = (!caller.is_owner()).then(Arc::default);
        Ok(Access { caller, peer: client.peer, written })
    }

    pub(crate) fn has_prefix(&self) -> bool {
        !self.caller.prefix().is_empty()
    }

    pub(crate) fn is_confined(&self) -> bool {
        self.caller.grant().is_some()
    }

    /// Checks that the token has not been revoked or expired. A stream calls this before each response.
    pub(crate) async fn revalidate(&self, backend: &Backend) -> Result<(), Status> {
        if self.caller.is_owner() {
            return Ok(());
        }
        Box::pin(backend.authenticator.revalidate(&self.caller))
            .await
            .map_err(|why| invalid_token(&why))
    }

    /// Waits until the token is no longer valid.
    pub(crate) async fn until_invalid(&self, backend: &Backend) -> Status {
        if self.caller.is_owner() {
            return std::future::pending().await;
        }
        loop {
            sleep(REVALIDATION_INTERVAL).await;
            if let Err(status) = self.revalidate(backend).await {
                return status;
            }
        }
    }

    pub(crate) fn check(
        &self,
        needs: Permission,
        resources: &[Resource<'_>],
    ) -> Result<(), Status> {
        self.caller.authorize(needs, resources).map_err(denied)
    }

    pub(crate) fn reads(&self, keys: &kv::Keys) -> Result<(), Status> {
        self.check(Permission::Read, &[resource(keys)])
    }

    pub(crate) fn writes(&self, keys: &kv::Keys) -> Result<(), Status> {
        if let Some(written) = &self.written {
            let (kv::Keys::One(key) | kv::Keys::Range { start: key, .. }) = keys;
            written.get_or_init(|| key.clone());
        }
        self.check(Permission::Write, &[resource(keys)])
    }

    pub(crate) async fn uses_leases(
        &self,
        backend: &Backend,
        leases: impl IntoIterator<Item = u64>,
    ) -> Result<(), Status> {
        let leases: SortedSet<u64> =
            leases.into_iter().filter(|_| !self.caller.is_owner()).collect();
        for lease in leases {
            let decided =
                self.caller.authorize_lease(&backend.cluster, Some(&backend.replica), lease);
            Box::pin(decided).await.map_err(status)?.map_err(denied)?;
        }
        Ok(())
    }

    /// Checks every branch of a transaction, whichever will run.
    pub(crate) fn executes(&self, txn: &kv::Txn) -> Result<(), Status> {
        txn.branches()
            .flat_map(|branch| &branch.compare)
            .try_for_each(|it| self.reads(&it.keys))?;
        txn.ops().try_for_each(|op| match op {
            kv::Op::Select(select) => self.reads(&select.keys),
            kv::Op::Put(put) => self.writes(&kv::Keys::One(put.key.clone())),
            kv::Op::Delete { keys, previous: true } => {
                self.writes(keys).and_then(|()| self.reads(keys))
            }
            kv::Op::Delete { keys, .. } => self.writes(keys),
            kv::Op::Nested(_) => Ok(()),
        })
    }

    pub(crate) async fn audit_denial(&self, backend: &Backend, operation: &'static str) {
        Box::pin(self.caller.audit_denial(&backend.hosted, Initiator::etcd(self.peer), operation))
            .await;
    }

    /// Audits a call that has succeeded, if it needed `needs` or has written a key.
    pub(crate) fn audit_success(&self, needs: Permission, operation: &str) {
        let key = self.written.as_ref().and_then(|it| it.get());
        let needs = if key.is_some() { Permission::Write } else { needs };
        self.caller.audit_success(needs, || match key {
            Some(key) => format!("{operation} {}", key.escape_ascii()),
            None => operation.to_owned(),
        });
    }
}

pub(crate) async fn authenticate(
    backend: &Arc<Backend>,
    access: &Access,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    if !backend.needs_tokens {
        return Err(Status::failed_precondition("etcdserver: authentication is not enabled"));
    }
    let wrong = || {
        Status::invalid_argument("etcdserver: authentication failed, invalid user ID or password")
    };
    let caller = match backend.authenticator.bearer(&request.password, access.peer).await {
        Err(Rejection::Failed(Failure { code: Code::Refused, .. })) => return Err(wrong()),
        caller => caller.map_err(rejected)?,
    };
    let app = || caller.grant().map(|grant| grant.app.as_str());
    if caller.token().map(|token| token.name.as_str()).or_else(app) != Some(request.name.as_str()) {
        log_refusal("a login", access.peer, &"the user is not the name of the token");
        return Err(wrong());
    }
    Ok(AuthenticateResponse { header: Some(backend.local_header()), token: request.password })
}
