//! Serves a client's connection in HTTP/2. It uses `h2` directly, because hyper's server cannot send the
//! interim response 103, which browsers accept only in this version.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use h2::server::{Builder, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http_body_util::BodyExt;
use hyper::body::Body;
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request, Response};
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::task;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::Shared;
use crate::body::ResponseBody;
use crate::headers::{Client, MAX_HEADER_BYTES};
use crate::http1::IDLE_TIMEOUT;
use crate::respond::respond;
use crate::upload::{MAX_INTERIM, RequestBody};

/// Maximum number of concurrent requests on one connection.
const MAX_STREAMS: u32 = 128;
/// Maximum size of the part of one request's body that is buffered, in bytes.
const MAX_WINDOW_BYTES: u32 = 1 << 20;
/// The same for a connection. It is larger, so that an upload that is held does not block the others.
const MAX_CONNECTION_WINDOW_BYTES: u32 = 4 * MAX_WINDOW_BYTES;
/// How long a client may take to send its settings.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a connection has ended early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error(transparent)]
    Protocol(#[from] h2::Error),
    #[error("the client does not answer")]
    Silent,
}

/// `progress` counts the reads and writes of `stream`.
pub(crate) async fn serve(
    shared: Arc<Shared>,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: Client,
    progress: &AtomicU64,
) -> Result<(), ConnectionError> {
    let mut builder = Builder::new();
    builder.max_concurrent_streams(MAX_STREAMS).max_header_list_size(MAX_HEADER_BYTES);
    builder.initial_window_size(MAX_WINDOW_BYTES);
    builder.initial_connection_window_size(MAX_CONNECTION_WINDOW_BYTES);
    // A client may cancel all its requests at once.
    builder.max_pending_accept_reset_streams(MAX_STREAMS as usize);
    let handshake = timeout(HANDSHAKE_TIMEOUT, builder.handshake(stream)).await;
    let mut connection = handshake.map_err(|_| ConnectionError::Silent)??;
    let mut closing = pin!(shared.closing.cancelled());
    let mut tick = pin!(sleep(IDLE_TIMEOUT));
    let mut seen_progress = 0;
    // Each request in progress has a clone.
    let requests = Arc::new(());
    let mut is_open = true;
    loop {
        let closes = tokio::select! {
            biased;
            () = &mut closing, if is_open => true,
            accepted = connection.accept() => {
                let Some((request, sender)) = accepted.transpose()? else { return Ok(()) };
                let exchange = exchange(Arc::clone(&shared), client, request, sender);
                let counted = Arc::clone(&requests);
                task::spawn(async {
                    if let Err(error) = exchange.await {
                        debug!(%error, "a response in HTTP/2 was not sent completely");
                    }
                    drop(counted);
                });
                false
            }
            // A ping cannot tell whether a client is there, because it waits behind a slow download.
            () = &mut tick => {
                tick.set(sleep(IDLE_TIMEOUT));
                let now = progress.load(Ordering::Relaxed);
                std::mem::replace(&mut seen_progress, now) == now && Arc::strong_count(&requests) == 1
            }
        };
        if closes && !std::mem::take(&mut is_open) {
            return Err(ConnectionError::Silent);
        } else if closes {
            // The requests in progress continue.
            connection.graceful_shutdown();
        }
    }
}

async fn exchange(
    shared: Arc<Shared>,
    client: Client,
    request: Request<RecvStream>,
    mut sender: SendResponse<Bytes>,
) -> Result<(), h2::Error> {
    let is_head = request.method() == Method::HEAD;
    let (interim, mut arrived) = mpsc::channel(MAX_INTERIM);
    let mut responding = pin!(respond(&shared, client, request.map(RequestBody::Http2), interim));
    let response = loop {
        tokio::select! {
            biased;
            Some(head) = arrived.recv() => sender.send_informational(*head)?,
            reset = poll_fn(|cx| sender.poll_reset(cx)) => return reset.map(drop),
            response = &mut responding => break response,
        }
    };
    let (mut head, body) = response.into_parts();
    // A response can offer an upgrade, which HTTP/2 forbids.
    head.headers.remove(header::CONNECTION);
    head.headers.remove(header::UPGRADE);
    head.headers.entry(header::DATE).or_insert_with(date);
    if let Some(length) = body.size_hint().exact().filter(|it| *it > 0) {
        head.headers.entry(header::CONTENT_LENGTH).or_insert(length.into());
    }
    let is_empty = is_head || body.is_end_stream();
    let stream = sender.send_response(Response::from_parts(head, ()), is_empty)?;
    if is_empty { Ok(()) } else { send_body(body, stream).await }
}

fn date() -> HeaderValue {
    let now = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(wall().0));
    HeaderValue::try_from(now).expect("a date is valid in a header")
}

async fn send_body(mut body: ResponseBody, mut stream: SendStream<Bytes>) -> Result<(), h2::Error> {
    loop {
        let frame = tokio::select! {
            biased;
            reset = poll_fn(|cx| stream.poll_reset(cx)) => return reset.map(drop),
            frame = body.frame() => frame,
        };
        let data = match frame.map(|frame| frame.map(hyper::body::Frame::into_data)) {
            Some(Ok(Ok(data))) => data,
            Some(Ok(Err(last))) => {
                return stream.send_trailers(last.into_trailers().unwrap_or_default());
            }
            None => return stream.send_data(Bytes::new(), true),
            // The access log has the cause.
            Some(Err(_)) => {
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Ok(());
            }
        };
        // `h2` would buffer without limit. It grants a byte once the earlier data fits the client's window.
        stream.reserve_capacity(usize::from(!data.is_empty()));
        while !data.is_empty() && stream.capacity() == 0 {
            poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or(Reason::CANCEL)??;
        }
        let is_last = body.is_end_stream();
        stream.send_data(data, is_last)?;
        if is_last {
            return Ok(());
        }
    }
}
