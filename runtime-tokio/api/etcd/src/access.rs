//! Who may do what. An etcd user is an access token: its name, with the token as the password.

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, ORIGIN};
use quorate_control::protocol::token::TokenDoc;
use quorate_control::protocol::{Code, Failure};
use quorate_control::token;
use quorate_core::machine::sorted::SortedSet;
use quorate_runtime_tokio::node::cluster::{Read, kv};
use tonic::Status;

use crate::backend::Backend;
use crate::errors::permission_denied;
use crate::proto::{AuthenticateRequest, AuthenticateResponse};

/// The rights of a call's sender.
#[derive(Clone, Debug)]
pub(crate) enum Access {
    /// The listener needs no tokens.
    All,
    Token(Box<TokenDoc>),
    Anonymous,
}

fn invalid_token(why: &Failure) -> Status {
    match why.code {
        Code::Refused => Status::unauthenticated("etcdserver: invalid auth token"),
        _ => Status::unavailable(format!("quorate: {}", why.message)),
    }
}

impl Access {
    pub(crate) async fn of(backend: &Backend, headers: &HeaderMap) -> Result<Access, Status> {
        let Some(tokens) = &backend.tokens else {
            // A browser sends any site's requests to any address that it can reach.
            return match headers.contains_key(ORIGIN) {
                true => Err(Status::permission_denied(
                    "quorate: a web page needs `etcd_auth = \"token\"`",
                )),
                false => Ok(Access::All),
            };
        };
        let presented = headers.get("token").or_else(|| headers.get(AUTHORIZATION));
        let Some(presented) = presented.and_then(|it| it.to_str().ok()) else {
            return Ok(Access::Anonymous);
        };
        let token = Box::pin(token::check(
            &backend.hosted.node,
            tokens,
            presented.trim_start_matches("Bearer "),
        ))
        .await;
        match token.map_err(|why| invalid_token(&why))? {
            TokenDoc { rate: Some(_), .. } => Err(Status::permission_denied(
                "quorate: a token with a rate limit works only on the HTTP API",
            )),
            token => Ok(Access::Token(Box::new(token))),
        }
    }

    /// Checks that the token has not been revoked or expired. Streams call this periodically.
    pub(crate) async fn revalidate(&self, backend: &Backend) -> Result<(), Status> {
        let (Access::Token(token), Some(tokens)) = (self, &backend.tokens) else { return Ok(()) };
        token::check_again(&backend.hosted.node, tokens, &token.id)
            .await
            .map(drop)
            .map_err(|why| invalid_token(&why))
    }

    fn check(&self, permits: impl FnOnce(&TokenDoc) -> bool) -> Result<(), Status> {
        match self {
            Access::Anonymous => Err(Status::invalid_argument("etcdserver: user name is empty")),
            Access::Token(token) if !permits(token) => Err(permission_denied()),
            Access::All | Access::Token(_) => Ok(()),
        }
    }

    pub(crate) fn is_known(&self) -> Result<(), Status> {
        self.check(|_| true)
    }

    pub(crate) fn is_writer(&self) -> Result<(), Status> {
        self.check(|token| !token.read_only)
    }

    pub(crate) fn reads(&self, keys: &kv::Keys) -> Result<(), Status> {
        self.check(|token| !token.write_only && keys.common_prefix().starts_with(&token.prefix.0))
    }

    pub(crate) fn writes(&self, keys: &kv::Keys) -> Result<(), Status> {
        self.check(|token| !token.read_only && keys.common_prefix().starts_with(&token.prefix.0))
    }

    /// Checks that the sender may write every key of these leases. Otherwise it could end another
    /// user's lease, or attach a key that keeps its owner from ending it.
    pub(crate) async fn uses_leases(
        &self,
        backend: &Backend,
        leases: impl IntoIterator<Item = u64>,
    ) -> Result<(), Status> {
        let is_confined = matches!(self, Access::Token(token) if !token.prefix.0.is_empty());
        let leases: SortedSet<u64> = leases.into_iter().filter(|_| is_confined).collect();
        if leases.is_empty() {
            return Ok(());
        }
        let state = Box::pin(backend.read(Read::Linearizable)).await?;
        leases.into_iter().try_for_each(|lease| {
            // The keys are sorted, so all have a prefix if the first and the last do.
            let mut keys = state.registry().lease_keys(lease);
            [keys.next(), keys.next_back()]
                .into_iter()
                .flatten()
                .try_for_each(|key| self.writes(&kv::Keys::One(key.clone())))
        })
    }

    /// Checks every branch of a transaction, whichever will run.
    pub(crate) fn executes(&self, txn: &kv::Txn) -> Result<(), Status> {
        if matches!(self, Access::All) {
            return Ok(());
        }
        self.is_known()?;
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
}

pub(crate) async fn authenticate(
    backend: &Backend,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    let Some(tokens) = &backend.tokens else {
        return Err(Status::failed_precondition("etcdserver: authentication is not enabled"));
    };
    match token::check(&backend.hosted.node, tokens, &request.password).await {
        Ok(token) if token.name == request.name => Ok(AuthenticateResponse {
            header: Some(backend.local_header()),
            token: request.password,
        }),
        Err(why) if why.code != Code::Refused => Err(invalid_token(&why)),
        _ => Err(Status::invalid_argument(
            "etcdserver: authentication failed, invalid user ID or password",
        )),
    }
}
