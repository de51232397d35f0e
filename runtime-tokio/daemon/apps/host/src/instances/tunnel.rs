//! Connections from an ingress to a program's port.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use quorate_core::apps::definition::ingress::Destination;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_programs::probe::Probe;
use quorate_runtime_tokio::net::streams::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Instances, Refusal, Request, TIMEOUT, send_verdict};
use crate::Apps;
use crate::program::synced::Synced;

/// A byte stream in both directions.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Delays the stop of a program on this node while it exists.
#[derive(Debug)]
pub struct Guard(
    #[expect(dead_code, reason = "only its lifetime matters")] Option<watch::Receiver<()>>,
);

/// A connection to an HTTP server, which may answer a request and close without reading its body. The
/// failure to send the rest must not hide that answer, so it counts as the end of the connection.
struct HttpStream(TcpStream);

fn unless_closed<T>(polled: Poll<io::Result<T>>, instead: T) -> Poll<io::Result<T>> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, NotConnected};
    polled.map(|result| match result {
        Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset | NotConnected) => {
            Ok(instead)
        }
        result => result,
    })
}

impl AsyncRead for HttpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        unless_closed(Pin::new(&mut self.0).poll_read(cx, out), ())
    }
}

impl AsyncWrite for HttpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        unless_closed(Pin::new(&mut self.0).poll_write(cx, bytes), bytes.len())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        unless_closed(Pin::new(&mut self.0).poll_shutdown(cx), ())
    }
}

impl Instances {
    /// Connects to the program on `node`: to its port for the ingress's TCP port `listen`, or else for HTTP.
    /// Keep the guard as long as the connection.
    pub async fn connect(
        &self,
        node: NodeId,
        app: &Name,
        listen: Option<u16>,
    ) -> Result<(Box<dyn Duplex>, Guard), Refusal> {
        self.connect_to(node, app, &listen.map_or(Destination::Http, Destination::Tcp), false).await
    }

    /// Like [`connect`](Self::connect), for any destination. With `is_read_only` the connection is for
    /// requests that change nothing, whose responses do not wait for the replicas.
    pub async fn connect_to(
        &self,
        node: NodeId,
        app: &Name,
        to: &Destination,
        is_read_only: bool,
    ) -> Result<(Box<dyn Duplex>, Guard), Refusal> {
        if node == self.node.id() {
            return connect(self.apps.as_ref().ok_or(Refusal::NotReady)?, app, to, is_read_only)
                .await;
        }
        // Earlier versions know only the first request.
        let request = match (to, is_read_only) {
            (Destination::Http, false) => Request::Connect(app.clone(), None),
            (Destination::Tcp(listen), false) => Request::Connect(app.clone(), Some(*listen)),
            _ => Request::ConnectTo(app.clone(), to.clone(), is_read_only),
        };
        let stream = self.request(node, request, TIMEOUT).await?;
        Ok((Box::new(stream), Guard(None)))
    }

    /// Returns whether an application is ready on this node.
    #[must_use]
    pub fn is_here(&self, app: &Name) -> bool {
        self.apps.as_ref().is_some_and(|apps| apps.local.serving.get(app).is_some())
    }
}

async fn connect(
    apps: &Apps,
    app: &Name,
    to: &Destination,
    is_read_only: bool,
) -> Result<(Box<dyn Duplex>, Guard), Refusal> {
    let (served, guard) = apps.local.serving.get(app).ok_or(Refusal::NotReady)?;
    let (service, port) = served.definition.locate(to).ok_or(Refusal::NotReady)?;
    let probe = Probe::of_app(&served.definition, apps.node.address());
    let probe = served.program.aim(probe, service).for_client();
    let connected = timeout(TIMEOUT, probe.connect_tcp(port)).await.map_err(io::Error::from)?;
    let stream = connected.map_err(|error| Refusal::Failed(error.to_string()))?;
    stream.set_nodelay(true)?;
    let (stream, guard): (Box<dyn Duplex>, _) = match to {
        // Only the program knows when a plain TCP connection is between two requests.
        Destination::Tcp(_) => (Box::new(stream), Guard(None)),
        _ => (Box::new(HttpStream(stream)), Guard(Some(guard))),
    };
    Ok(match served.definition.syncs_replies(is_read_only) {
        true => (Box::new(Synced::new(stream, served.program)), guard),
        false => (stream, guard),
    })
}

pub(super) async fn serve(
    apps: &Apps,
    app: &Name,
    to: &Destination,
    is_read_only: bool,
    mut stream: Stream,
) -> io::Result<()> {
    let connected = connect(apps, app, to, is_read_only).await;
    send_verdict(&mut stream, connected.as_ref().map(drop)).await?;
    let Ok((mut program, _guard)) = connected else { return Ok(()) };
    copy_bidirectional(&mut stream, &mut program).await.map(drop)
}
