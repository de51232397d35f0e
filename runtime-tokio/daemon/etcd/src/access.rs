//! Authenticates a call, and checks its requests against the shared access policy. The caller is an
//! etcd user, or the bearer of an access token, who logs in with its name and the token.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, ORIGIN};
use quorate_control::access::budget::Reservation;
use quorate_control::access::connections::Connection;
use quorate_control::access::{
    Authenticator, Caller, Denial, Permission, Rejection, Resource, Rights, Written, log_refusal,
    resource,
};
use quorate_control::audit::{self, Initiator};
use quorate_control::declaration::Operation;
use quorate_control::protocol::properties::Audit;
use quorate_control::protocol::{Code, Failure};
use quorate_core::machine::sorted::SortedSet;
use quorate_etcd_admin::users::{User, Users};
use quorate_runtime_tokio::node::cluster::{Read, kv};
use tokio::time::sleep;
use tonic::Status;

use crate::backend::Backend;
use crate::errors::{self, permission_denied, status};
use crate::options::CALL_BYTES;

/// Interval at which the token of a call that waits is checked again.
const REVALIDATION_INTERVAL: Duration = Duration::from_secs(1);

/// One connection.
pub(crate) struct Client {
    peer: SocketAddr,
    pub(crate) place: Connection,
    /// The common name of its certificate, if certificates name users. It may be empty.
    pub(crate) certified_name: OnceLock<String>,
}

impl Client {
    pub(crate) fn new(peer: SocketAddr, place: Connection) -> Client {
        Client { peer, place, certified_name: OnceLock::new() }
    }
}

/// The sender of one call.
#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) caller: Caller,
    pub(crate) peer: SocketAddr,
    pub(crate) written: Written,
    /// For an etcd user, the [credential](quorate_etcd_admin::users::User::credential) at the start.
    credential: Option<[u8; 32]>,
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
        Rejection::TooFast(..) => errors::too_many_requests(),
    }
}

fn denied(denial: Denial) -> Status {
    match denial {
        Denial::Anonymous => Status::invalid_argument("etcdserver: user name is empty"),
        _ => permission_denied(),
    }
}

/// Refuses a client without a credential on a listener that needs one. It begins as etcd's error does.
pub(crate) fn login_required() -> Status {
    Status::invalid_argument(
        "etcdserver: user name is empty: log in as an etcd user, or run `quorate token create NAME` and \
         log in as NAME with that token as the password. The setting `etcd_auth = \"none\"` admits everybody",
    )
}

/// Returns the users in this node's copy of the registry.
async fn current_users(backend: &Backend) -> Result<Arc<Users>, Status> {
    match backend.replica.current().filter(|_| backend.has_caught_up()) {
        Some(state) => backend.users.get(&state),
        None => Box::pin(read_users(backend, Read::Local, false)).await,
    }
}

/// The call has no share of the memory budget yet, and may wait for the leader.
async fn read_users(backend: &Backend, read: Read, is_known: bool) -> Result<Arc<Users>, Status> {
    let mut reservation = Reservation::new(is_known);
    reservation.resize(CALL_BYTES).map_err(errors::overloaded)?;
    backend.users.get(&*backend.read(read).await?)
}

/// Returns the rights and the credential of the user with this login token, or else with this name.
async fn identify_user(
    backend: &Backend,
    client: &Client,
    token: Option<&str>,
    name: Option<&str>,
) -> Result<(Rights, Option<[u8; 32]>), Status> {
    let find = |users: &Users| {
        let name = token.map_or(name, |token| backend.bearer(users, token))?;
        Some((users.rights(name)?, Some(users.users.get(name)?.credential())))
    };
    // A change that another member has acknowledged must apply here.
    let is_known = find(&backend.users.last()).is_some();
    match find(&*read_users(backend, backend.best_read(), is_known).await?) {
        Some(user) => Ok(user),
        None if token.is_some() => {
            log_refusal(
                "a token",
                client.peer,
                &"it is unknown or expired, or its user has changed",
            );
            Err(Status::unauthenticated("etcdserver: invalid auth token"))
        }
        // Health checks have such certificates. They may read the status, but no key.
        None => {
            let name = name.unwrap_or_default().to_owned();
            Ok((Rights::new(name, false, Vec::new(), Vec::new()), None))
        }
    }
}

impl Access {
    pub(crate) fn anonymous(client: &Client) -> Access {
        Access {
            caller: Caller::default(),
            peer: client.peer,
            written: Written::default(),
            credential: None,
        }
    }

    pub(crate) async fn of(
        backend: &Backend,
        client: &Client,
        headers: &HeaderMap,
    ) -> Result<Access, Status> {
        let presented = headers.get("token").or_else(|| headers.get(AUTHORIZATION));
        let token =
            presented.and_then(|it| it.to_str().ok()).map(|it| it.trim_start_matches("Bearer "));
        // A browser sends any site's requests to any address that it can reach, with its certificate.
        let is_page = headers.contains_key(ORIGIN);
        let name = client.certified_name.get().filter(|_| !is_page).map(String::as_str);
        let access_token = token.filter(|token| Authenticator::recognizes(token));
        // These cases do not read the registry, so a node outside a cluster can still report them.
        let is_decided = access_token.is_some() || (token.is_none() && name.is_none());
        let has_users =
            !(backend.needs_tokens && is_decided) && current_users(backend).await?.is_enabled;
        let mut credential = None;
        let caller = match (access_token.or(token.filter(|_| !has_users)), token.or(name)) {
            (Some(token), _) if backend.needs_tokens || has_users => {
                Box::pin(backend.authenticator.bearer(token, client.peer))
                    .await
                    .map_err(rejected)?
            }
            (_, Some(_)) if has_users => {
                let (rights, own) = Box::pin(identify_user(backend, client, token, name)).await?;
                credential = own;
                Caller::user(rights)
            }
            _ if backend.needs_tokens || has_users => return Ok(Access::anonymous(client)),
            _ if is_page && backend.options.permitted_origin(headers).is_none() => {
                let message = "quorate: a web page needs `etcd_auth = \"token\"`, or its origin in etcd's flag --cors";
                return Err(Status::permission_denied(message));
            }
            // The handshake has verified its certificate, or the listener was opened to everybody.
            _ => Caller::OWNER,
        };
        if let Err(full) = client.place.authenticated() {
            log_refusal("an etcd client", client.peer, &full);
            return Err(Status::resource_exhausted(full.to_string()));
        }
        let written = Written::by(&caller);
        Ok(Access { caller, peer: client.peer, written, credential })
    }

    /// Returns whether the sender may use only some keys.
    pub(crate) fn is_restricted(&self) -> bool {
        let is_user = self.caller.rights().is_some();
        !self.caller.prefix().is_empty()
            || is_user && self.check(Permission::WriteAll, &[]).is_err()
    }

    pub(crate) fn is_confined(&self) -> bool {
        self.caller.grant().is_some()
    }

    /// Returns the sender's rights as a user, unless it has lost one, or its password has changed.
    fn widened(&self, users: &Users) -> Option<Rights> {
        let before = self.caller.rights()?;
        let credential = users.users.get(&before.name).map(User::credential);
        users
            .rights(&before.name)
            .filter(|now| credential == self.credential && now.include(before))
    }

    /// Adds the rights that the sender has been granted since the call began.
    pub(crate) async fn refresh(&mut self, backend: &Backend) {
        if self.credential.is_some()
            && let Ok(users) = Box::pin(read_users(backend, backend.best_read(), true)).await
            && let Some(rights) = self.widened(&users)
        {
            self.caller = Caller::user(rights);
        }
    }

    /// Checks that the sender still has the rights with which the call began. A stream calls this
    /// before each response.
    pub(crate) async fn revalidate(&self, backend: &Backend) -> Result<(), Status> {
        let is_trusted = self.caller.is_owner() && self.caller.token().is_none();
        if is_trusted || self.credential.is_some() {
            let Some(state) = backend.replica.current() else { return Ok(()) };
            let users = backend.users.get(&state)?;
            if !users.is_enabled || self.widened(&users).is_some() {
                return Ok(());
            }
            // With this code clients resume their streams, which are then checked like new ones.
            return Err(Status::unavailable("quorate: the client's rights have changed"));
        }
        Box::pin(backend.authenticator.revalidate(&self.caller))
            .await
            .map_err(|why| invalid_token(&why))
    }

    /// Waits until the token is no longer valid.
    pub(crate) async fn until_invalid(&self, backend: &Backend) -> Status {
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
        let (kv::Keys::One(key) | kv::Keys::Range { start: key, .. }) = keys;
        self.written.note(key);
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

    pub(crate) fn initiator(&self) -> Initiator {
        self.caller.initiator(Initiator::etcd(self.peer))
    }

    /// Performs an administrative change, and keeps a record of it in the audit log.
    pub(crate) async fn administer<T>(
        &self,
        backend: &Backend,
        action: &'static str,
        subject: String,
        work: impl Future<Output = Result<T, Status>> + Send,
    ) -> Result<T, Status>
    where
        T: Send,
    {
        let mut result = Err(errors::stopped());
        let work = async {
            result = work.await;
            result.as_ref().map(drop).map_err(errors::failure)
        };
        let change = Audit { action, subject, frequent: false };
        audit::change(&backend.handles, self.initiator(), change, work.boxed()).await;
        result
    }

    /// Checks a login with an access token as the password.
    pub(crate) async fn log_in_with_token(
        &self,
        backend: &Backend,
        name: &str,
        token: &str,
    ) -> Result<(), Status> {
        let caller = match backend.authenticator.bearer(token, self.peer).await {
            Err(Rejection::Failed(Failure { code: Code::Refused, .. })) => {
                return Err(errors::login_failed());
            }
            caller => caller.map_err(rejected)?,
        };
        let app = || caller.grant().map(|grant| grant.app.as_str());
        if caller.token().map(|token| token.name.as_str()).or_else(app) != Some(name) {
            log_refusal("a login", self.peer, &"the user is not the name of the token");
            return Err(errors::login_failed());
        }
        Ok(())
    }

    pub(crate) async fn audit_denial(&self, backend: &Backend, operation: &'static str) {
        Box::pin(self.caller.audit_denial(&backend.handles, Initiator::etcd(self.peer), operation))
            .await;
    }

    /// Logs a call's result as the other listeners log that of `operation`, which has the same effect.
    pub(crate) fn audit_as<T>(
        &self,
        operation: &impl Operation,
        result: Result<T, Status>,
    ) -> Result<T, Status> {
        if let Some(change) = operation.properties().audit {
            self.written.note(&change.subject);
            let (by, token, name) = self.caller.log_fields();
            let _span = tracing::info_span!("etcd", by, token, name).entered();
            audit::line(change, result.as_ref().err().map(errors::failure).as_ref());
        }
        result
    }
}
