//! A minimal client for the Docker API on a Unix socket. Podman offers the same API.

use std::env;
use std::future::poll_fn;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming};
use hyper::client::conn::http1::handshake;
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue};
use hyper::http::uri::InvalidUri;
use hyper::{Method, Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use quorate_runtime_tokio::task;
use serde_json::Value as Json;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

/// The environment variable that selects another socket, as for other Docker clients.
const NAMED: &str = "DOCKER_HOST";
/// The default sockets of engines that run as root.
const DEFAULT_SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/podman/podman.sock"];
/// Maximum size of a buffered response, in bytes. The largest is the list of all containers.
const MAX_ANSWER_BYTES: usize = 16 << 20;
/// Maximum number of pieces of an [`Upload`] that wait for the engine.
const MAX_QUEUED_PIECES: usize = 4;

/// Why a request to the engine has failed.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    #[error(
        "`{NAMED}={0}` is not supported: containers must run on the node's own machine, so use a \
         `unix:///…` socket"
    )]
    RemoteHost(String),
    #[error(
        "this node is not permitted to use the container engine at {0}: add its user to the group \
         that owns the socket, for example with `usermod -aG docker USER`, and restart the node"
    )]
    Denied(PathBuf),
    #[error(
        "cannot connect to a container engine at {0} ({1}): start Docker, or enable podman's \
         socket with `systemctl enable --now podman.socket`; to use another socket, set {NAMED} \
         for the node"
    )]
    Connect(PathBuf, io::Error),
    #[error("{0}: {1}")]
    Http(PathBuf, hyper::Error),
    #[error("{0}: {1}")]
    Uri(PathBuf, InvalidUri),
    #[error(transparent)]
    Body(#[from] hyper::Error),
    #[error("the container engine's response is too large")]
    TooLarge,
    #[error("the engine's response is not JSON")]
    NotJson,
    /// The engine's own message.
    #[error("{0}")]
    Refused(String),
    #[error("the engine responded with {0}")]
    Status(StatusCode),
    #[error("the image's {0} is too large: give `user` as a number")]
    UserFileTooLarge(&'static str),
    #[error("cannot read the image's {0}: {1}")]
    UserFile(&'static str, io::Error),
}

/// A container engine.
#[derive(Clone, Debug)]
pub(super) struct Engine {
    pub(super) socket: PathBuf,
}

/// A response from the engine.
pub(crate) struct EngineResponse {
    pub(super) status: StatusCode,
    body: Incoming,
    _connection: AbortOnDropHandle<()>,
}

/// A request's body that is sent while it is produced. The request fails if its [`Uploader`] is dropped
/// before it has finished, so an engine never takes a part for the whole.
pub(crate) struct Upload(mpsc::Receiver<Option<Bytes>>);

/// Produces an [`Upload`].
pub(crate) struct Uploader(mpsc::Sender<Option<Bytes>>);

impl Upload {
    pub(crate) fn new() -> (Uploader, Upload) {
        let (sender, pieces) = mpsc::channel(MAX_QUEUED_PIECES);
        (Uploader(sender), Upload(pieces))
    }
}

impl Uploader {
    /// Returns whether the engine is still reading.
    pub(crate) async fn send(&self, piece: Bytes) -> bool {
        self.0.send(Some(piece)).await.is_ok()
    }

    pub(crate) async fn finish(self) {
        // If the engine has stopped reading, its response has the cause.
        let _ = self.0.send(None).await;
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.0.poll_recv(cx).map(|next| match next {
            Some(piece) => piece.map(|piece| Ok(Frame::data(piece))),
            None => Some(Err(io::ErrorKind::UnexpectedEof.into())),
        })
    }
}

impl Engine {
    /// Returns the engine that `DOCKER_HOST` names in the node's environment, or else this
    /// machine's default engine.
    pub(super) fn find() -> Result<Engine, EngineError> {
        let socket = match env::var(NAMED).ok().filter(|named| !named.is_empty()) {
            None => {
                let existing = DEFAULT_SOCKETS.iter().find(|socket| Path::new(socket).exists());
                PathBuf::from(existing.unwrap_or(&DEFAULT_SOCKETS[0]))
            }
            Some(named) => match named.strip_prefix("unix://") {
                Some(path) => path.into(),
                None => return Err(EngineError::RemoteHost(named)),
            },
        };
        Ok(Engine { socket })
    }

    /// Sends a request and returns as soon as the response headers arrive.
    pub(super) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Json>,
    ) -> Result<EngineResponse, EngineError> {
        self.request_as(None, method, path, body).await
    }

    /// Like [`request`](Self::request), with the `credentials` that the engine passes to a registry.
    pub(super) async fn request_as(
        &self,
        credentials: Option<HeaderValue>,
        method: Method,
        path: &str,
        body: Option<&Json>,
    ) -> Result<EngineResponse, EngineError> {
        let mut request = Request::new(body.map_or_else(String::new, Json::to_string));
        *request.method_mut() = method;
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let Some(credentials) = credentials {
            request.headers_mut().insert("x-registry-auth", credentials);
        }
        self.send(path, request).await
    }

    /// Posts a tar archive.
    pub(super) async fn upload(
        &self,
        path: &str,
        archive: Upload,
    ) -> Result<EngineResponse, EngineError> {
        let mut request = Request::new(archive);
        *request.method_mut() = Method::POST;
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-tar"));
        self.send(path, request).await
    }

    async fn send<B>(
        &self,
        path: &str,
        mut request: Request<B>,
    ) -> Result<EngineResponse, EngineError>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: std::error::Error + Send + Sync,
    {
        let stream =
            UnixStream::connect(&self.socket).await.map_err(|error| self.connect_error(error))?;
        let broken = |error| EngineError::Http(self.socket.clone(), error);
        let (mut sender, connection) =
            handshake::<_, B>(TokioIo::new(stream)).await.map_err(broken)?;
        let connection = AbortOnDropHandle::new(task::spawn(async {
            // A connection error also reaches the caller that waits for the response.
            let _ = connection.await;
        }));
        *request.uri_mut() =
            path.parse::<Uri>().map_err(|error| EngineError::Uri(self.socket.clone(), error))?;
        request.headers_mut().insert(HOST, HeaderValue::from_static("engine"));
        let response = sender.send_request(request).await.map_err(broken)?;
        let (status, body) = (response.status(), response.into_body());
        Ok(EngineResponse { status, body, _connection: connection })
    }

    fn connect_error(&self, error: io::Error) -> EngineError {
        match error.kind() {
            io::ErrorKind::PermissionDenied => EngineError::Denied(self.socket.clone()),
            _ => EngineError::Connect(self.socket.clone(), error),
        }
    }
}

impl EngineResponse {
    /// Returns the next chunk of the response body, or `None` at its end.
    pub(crate) async fn next_chunk(&mut self) -> Result<Option<Bytes>, EngineError> {
        loop {
            let frame = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await;
            let Some(frame) = frame.transpose()? else {
                return Ok(None);
            };
            if let Ok(piece) = frame.into_data() {
                return Ok(Some(piece));
            }
        }
    }

    /// Reads the whole response body as JSON. Returns `null` if it is not valid JSON.
    pub(super) async fn json(mut self) -> Result<Json, EngineError> {
        let mut whole = Vec::new();
        while let Some(piece) = self.next_chunk().await? {
            whole.extend_from_slice(&piece);
            if whole.len() > MAX_ANSWER_BYTES {
                return Err(EngineError::TooLarge);
            }
        }
        Ok(serde_json::from_slice(&whole).unwrap_or_default())
    }

    /// Returns the error that the response reports.
    pub(super) async fn error(self) -> EngineError {
        let status = self.status;
        let body = self.json().await.unwrap_or_default();
        body["message"]
            .as_str()
            .map_or(EngineError::Status(status), |it| EngineError::Refused(it.to_owned()))
    }
}
