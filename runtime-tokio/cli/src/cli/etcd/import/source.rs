//! Reads the etcd cluster that is imported. A failed read is repeated on the next member.

use std::time::Duration;

use bytes::Bytes;
use quorate_control::protocol::cluster::INCOMPLETE;
use quorate_control::protocol::{Code, Failure};
use quorate_etcd::TlsFiles;
use quorate_etcd::client::{self, Client, Responses, Status, Target};
use quorate_etcd::proto::{
    AuthStatusResponse, Empty, LeaseLeasesResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, RangeRequest, RangeResponse, StatusResponse, WatchCreateRequest,
};
use quorate_etcd_admin::users::ROOT;
use tokio::time::{Instant, sleep};

use crate::cli::etcd::{EtcdUrl, Import};

/// Time for which a read is repeated, and the delay before each attempt.
const PATIENCE: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(100);

/// Number of keys per page. etcd counts all remaining keys for each, and holds each in memory.
const PAGE_KEYS: i64 = 500;

const PASSWORD_VARIABLE: &str = "QUORATE_ETCD_PASSWORD";

/// The end of a range that has none.
const ALL: Bytes = Bytes::from_static(&[0]);

pub(super) struct Source {
    target: Target,
    client: Client,
    /// The number of reconnections, which selects the member to try first.
    attempts: usize,
}

fn failure(status: &Status) -> Failure {
    let code = match status.code() {
        client::Code::Unavailable | client::Code::Unknown | client::Code::Cancelled => {
            Code::Unreachable
        }
        _ => Code::Refused,
    };
    Failure::new(code, format!("cannot read from etcd: {}", status.message()))
}

fn target(Import { from, ca, certificate, key, user, .. }: Import) -> Result<Target, Failure> {
    let EtcdUrl { members, is_secure, path } =
        EtcdUrl::parse(&from).map_err(|why| Failure::usage(format!("--from: {why}")))?;
    if !path.is_empty() {
        return Err(Failure::usage(
            "--from: an import copies all keys, so the URL must have no path",
        ));
    }
    let is_secure = is_secure || ca.is_some() || certificate.is_some();
    let password = || {
        std::env::var(PASSWORD_VARIABLE).map_err(|_| {
            Failure::usage(format!("`--user` needs the password in {PASSWORD_VARIABLE}"))
        })
    };
    let user = user.map(|name| password().map(|password| (name, password))).transpose()?;
    Ok(Target {
        members,
        tls: is_secure.then_some(TlsFiles { certificate, key, authorities: ca }),
        user,
    })
}

impl Source {
    pub(super) async fn connect(import: Import) -> Result<Source, Failure> {
        let target = target(import)?;
        let client = Client::connect(&target, 0).await.map_err(|status| failure(&status))?;
        let request = RangeRequest { key: ALL, ..RangeRequest::default() };
        let probe = client.call::<RangeResponse>("/etcdserverpb.KV/Range", &request);
        probe.await.map_err(|status| {
            let failure = failure(&status);
            Failure {
                message: format!("{}. Check the address, TLS and the user", failure.message),
                ..failure
            }
        })?;
        Ok(Source { target, client, attempts: 0 })
    }

    async fn retry<T>(
        &mut self,
        read: impl AsyncFn(&Client) -> Result<T, Status>,
    ) -> Result<T, Failure> {
        use client::Code::{InvalidArgument, OutOfRange, PermissionDenied};
        let deadline = Instant::now() + PATIENCE;
        loop {
            match read(&self.client).await {
                Err(it)
                    if !matches!(it.code(), InvalidArgument | OutOfRange | PermissionDenied)
                        && Instant::now() < deadline => {}
                result => return result.map_err(|status| failure(&status)),
            }
            sleep(RETRY).await;
            self.attempts += 1;
            if let Ok(client) = Client::connect(&self.target, self.attempts).await {
                self.client = client;
            }
        }
    }

    async fn range(&mut self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        self.retry(async |client| client.call("/etcdserverpb.KV/Range", &request).await).await
    }

    /// Returns the current revision.
    pub(super) async fn revision(&mut self) -> Result<i64, Failure> {
        let response = self.range(RangeRequest { key: ALL, ..RangeRequest::default() }).await?;
        Ok(response.header.map_or(0, |header| header.revision))
    }

    /// Refuses a source that is a Quorate cluster with an unfinished import of its own.
    pub(super) async fn check_whole(&mut self) -> Result<(), Failure> {
        let ask = async |client: &Client| {
            match client.call("/etcdserverpb.Maintenance/Status", &Empty {}).await {
                // Only etcd and its proxies refuse this to a client that may read.
                Err(it)
                    if matches!(
                        it.code(),
                        client::Code::PermissionDenied | client::Code::Unimplemented
                    ) =>
                {
                    Ok(StatusResponse::default())
                }
                answer => answer,
            }
        };
        match self.retry(ask).await?.errors.iter().find(|error| error.starts_with(INCOMPLETE)) {
            Some(why) => Err(Failure::refused(format!("in the source, {why}"))),
            None => Ok(()),
        }
    }

    /// Returns the hash of the password of `root` if the source requires logins. Refuses another
    /// user then: etcd reveals no password, and the copy needs a user who can add the others.
    pub(super) async fn root_password_hash(&mut self) -> Result<Option<String>, Failure> {
        let has_credentials = self.target.user.is_some()
            || self.target.tls.as_ref().is_some_and(|tls| tls.certificate.is_some());
        let ask = async |client: &Client| {
            let path = "/etcdserverpb.Auth/AuthStatus";
            match client.call::<AuthStatusResponse>(path, &Empty {}).await {
                Ok(status) => Ok(status.enabled),
                Err(it) if it.code() == client::Code::PermissionDenied => Ok(true),
                // etcd 3.4 does not have this method.
                Err(it) if it.code() == client::Code::Unimplemented => Ok(has_credentials),
                Err(it) => Err(it),
            }
        };
        if !self.retry(ask).await? {
            return Ok(None);
        }

        let Some((_, password)) = self.target.user.as_ref().filter(|(name, _)| name == ROOT) else {
            return Err(Failure::refused(
                "etcd requires logins, so the copy must too: import with `--user root`, who keeps \
                 its password, or migrate with a snapshot, which has all users and roles",
            ));
        };
        client::hash_password(password)
            .map(Some)
            .map_err(|it| Failure::failed(it.message().to_owned()))
    }

    pub(super) async fn page(
        &mut self,
        key: Bytes,
        revision: i64,
    ) -> Result<RangeResponse, Failure> {
        self.range(RangeRequest {
            key,
            range_end: ALL,
            limit: PAGE_KEYS,
            revision,
            ..RangeRequest::default()
        })
        .await
    }

    pub(super) async fn watch(&mut self, start_revision: i64) -> Result<Responses, Failure> {
        let request = WatchCreateRequest {
            key: ALL,
            range_end: ALL,
            start_revision,
            ..WatchCreateRequest::default()
        };
        sleep(RETRY).await;
        // This replaces a connection or a token that has failed.
        self.revision().await?;
        self.retry(async |client| client.watch(request.clone()).await).await
    }

    pub(super) async fn leases(&mut self) -> Result<Vec<i64>, Failure> {
        let listed = self
            .retry(async |client| client.call("/etcdserverpb.Lease/LeaseLeases", &Empty {}).await)
            .await;
        listed.map(|it: LeaseLeasesResponse| it.leases.into_iter().map(|lease| lease.id).collect())
    }

    /// Returns the TTL with which a lease was granted, or `None` if it has ended.
    pub(super) async fn granted_ttl(&mut self, id: i64) -> Result<Option<Duration>, Failure> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let found = self
            .retry(async |client| {
                client.call("/etcdserverpb.Lease/LeaseTimeToLive", &request).await
            })
            .await;
        found.map(|it: LeaseTimeToLiveResponse| {
            (it.granted_ttl > 0).then(|| Duration::from_secs(it.granted_ttl.cast_unsigned()))
        })
    }
}
