//! A small client of an etcd cluster.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use hyper::Uri;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::http::uri::PathAndQuery;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use prost::Message;
use quorate_runtime_tokio::task;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::metadata::AsciiMetadataValue;
pub use tonic::{Code, Status};
use tonic::{Request, Streaming};

use crate::codec::RawCodec;
use crate::proto::{
    AuthenticateRequest, AuthenticateResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::tls::TlsFiles;

/// Timeouts for reaching a member, and for a call. A connection is probed at the first interval.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

const DEFAULT_PORT: u16 = 2379;

/// How to reach an etcd cluster.
#[derive(Clone, Default)]
pub struct Target {
    /// The members' addresses, each a host with an optional port.
    pub members: Vec<String>,
    /// The certificates, if the cluster uses TLS.
    pub tls: Option<TlsFiles>,
    /// A user's name and password.
    pub user: Option<(String, String)>,
}

impl std::fmt::Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Target").field("members", &self.members).finish_non_exhaustive()
    }
}

/// A connection to one member.
#[derive(Clone, Debug)]
pub struct Client {
    sender: SendRequest<Body>,
    origin: Uri,
    token: Option<AsciiMetadataValue>,
}

/// The responses of one watch.
#[derive(Debug)]
pub struct Responses(Streaming<Bytes>);

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Returns the hash under which a user's password is stored. It blocks for a tenth of a second.
///
/// # Errors
///
/// Fails if the system has no random numbers for the salt.
pub fn hash_password(password: &str) -> Result<String, Status> {
    let cost = crate::options::Options::default().bcrypt_cost;
    bcrypt::hash(password, cost).map_err(|error| Status::internal(error.to_string()))
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<SendRequest<Body>, Status> {
    let mut builder = Builder::new(TokioExecutor::new());
    // etcd closes a connection that is probed more often than every five seconds.
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(2 * CONNECT_TIMEOUT)
        .keep_alive_timeout(CONNECT_TIMEOUT);
    let (sender, connection) =
        builder.handshake(TokioIo::new(stream)).await.map_err(unavailable)?;
    task::spawn(connection);
    Ok(sender)
}

impl Client {
    /// Connects to the first member that answers, trying them in order from the one at `first`.
    ///
    /// # Errors
    ///
    /// Returns the last member's error.
    pub async fn connect(target: &Target, first: usize) -> Result<Client, Status> {
        let mut last = Status::invalid_argument("no member is given");
        for member in target
            .members
            .iter()
            .cycle()
            .skip(first % target.members.len().max(1))
            .take(target.members.len())
        {
            match timeout(CONNECT_TIMEOUT, Client::connect_to(target, member)).await {
                Ok(Ok(client)) => return Ok(client),
                Ok(Err(status)) => {
                    last = Status::new(status.code(), format!("{member}: {}", status.message()));
                }
                Err(_) => last = unavailable(format_args!("{member} does not answer")),
            }
        }
        Err(last)
    }

    pub(crate) async fn connect_to(target: &Target, member: &str) -> Result<Client, Status> {
        let invalid = |why: &dyn std::fmt::Display| Status::invalid_argument(why.to_string());
        let scheme = if target.tls.is_some() { "https" } else { "http" };
        let origin: Uri =
            format!("{scheme}://{member}").parse().map_err(|error| invalid(&error))?;
        let host = origin.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let connector = target
            .tls
            .as_ref()
            .map(TlsFiles::connector)
            .transpose()
            .map_err(|why| invalid(&why))?;
        let stream = TcpStream::connect((host.as_str(), origin.port_u16().unwrap_or(DEFAULT_PORT)))
            .await
            .map_err(unavailable)?;
        stream.set_nodelay(true).map_err(unavailable)?;
        let sender = match connector {
            Some(connector) => {
                let name = ServerName::try_from(host).map_err(|error| invalid(&error))?;
                handshake(connector.connect(name, stream).await.map_err(unavailable)?).await?
            }
            None => handshake(stream).await?,
        };
        let mut client = Client { sender, origin, token: None };
        if let Some((name, password)) = target.user.clone() {
            let request = AuthenticateRequest { name, password };
            let response: AuthenticateResponse = match client
                .call("/etcdserverpb.Auth/Authenticate", &request)
                .await
            {
                // Clients get their credentials before authentication is enabled.
                Err(status) if status.message() == "etcdserver: authentication is not enabled" => {
                    return Ok(client);
                }
                response => response?,
            };
            client.token = Some(response.token.parse().map_err(|error| invalid(&error))?);
        }
        Ok(client)
    }

    /// Sends one message, and leaves the call open for more if `stays_open`.
    async fn start(
        &self,
        path: &'static str,
        message: Bytes,
        stays_open: bool,
    ) -> Result<Streaming<Bytes>, Status> {
        let messages = stream::iter([message]).chain(stream::pending().take(stays_open.into()));
        let (mut request, mut sender) = (Request::new(messages), self.sender.clone());
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        let service = tower::service_fn(move |request| sender.send_request(request));
        let mut grpc =
            Grpc::with_origin(service, self.origin.clone()).max_decoding_message_size(usize::MAX);
        let response = grpc.streaming(request, PathAndQuery::from_static(path), RawCodec).await;
        response.map(tonic::Response::into_inner)
    }

    /// Calls a method with one request and one response.
    ///
    /// # Errors
    ///
    /// Returns etcd's error, or that of the connection.
    pub async fn call<R: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<R, Status> {
        let request = request.encode_to_vec().into();
        let response = timeout(CALL_TIMEOUT, async {
            self.start(path, request, false).await?.message().await
        })
        .await;
        decode(
            response
                .map_err(unavailable)??
                .ok_or_else(|| unavailable("the call has no response"))?,
        )
    }

    /// Starts a watch.
    ///
    /// # Errors
    ///
    /// Returns etcd's error, or that of the connection.
    pub async fn watch(&self, request: WatchCreateRequest) -> Result<Responses, Status> {
        let request = WatchRequest { create_request: Some(request), ..WatchRequest::default() }
            .encode_to_vec();
        let started =
            timeout(CALL_TIMEOUT, self.start("/etcdserverpb.Watch/Watch", request.into(), true))
                .await;
        started.map_err(unavailable)?.map(Responses)
    }
}

impl Responses {
    /// Returns the next response. Cancel safe.
    ///
    /// # Errors
    ///
    /// The watch has ended.
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        decode(self.0.message().await?.ok_or_else(|| unavailable("the watch has ended"))?)
    }
}
