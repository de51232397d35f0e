//! Connections from an ingress to a program's port.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use quorate_core::apps::words::Name;
use quorate_core::machine::NodeId;
use quorate_programs::probe::Probe;
use quorate_runtime_tokio::net::streams::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::synced::Synced;
use super::{Instances, Refusal, Request, TIMEOUT, send_verdict};
use crate::Apps;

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
        if node == self.node.id() {
            return connect(self.apps.as_ref().ok_or(Refusal::NotReady)?, app, listen, false).await;
        }
        let stream = self.request(node, Request::Connect(app.clone(), listen), TIMEOUT).await?;
        Ok((Box::new(stream), Guard(None)))
    }

    /// Connects to the HTTP port of a program with volumes, for requests that change nothing. Their
    /// responses do not wait for the volumes.
    #[doc(hidden)]
    pub async fn connect_read_only(
        &self,
        node: NodeId,
        app: &Name,
    ) -> Result<(Box<dyn Duplex>, Guard), Refusal> {
        if node == self.node.id() {
            return connect(self.apps.as_ref().ok_or(Refusal::NotReady)?, app, None, true).await;
        }
        let stream = self.request(node, Request::ConnectReadOnly(app.clone()), TIMEOUT).await?;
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
    listen: Option<u16>,
    is_read_only: bool,
) -> Result<(Box<dyn Duplex>, Guard), Refusal> {
    let (served, guard) = apps.local.serving.get(app).ok_or(Refusal::NotReady)?;
    let port = served.definition.forwarded_port(listen).ok_or(Refusal::NotReady)?;
    let probe = Probe::of_app(&served.definition, apps.node.address());
    let probe = served.program.aim(probe, &served.definition, listen);
    let connected = timeout(TIMEOUT, probe.connect_tcp(port)).await.map_err(io::Error::from)?;
    let stream = connected.map_err(|error| Refusal::Failed(error.to_string()))?;
    stream.set_nodelay(true)?;
    let (stream, guard): (Box<dyn Duplex>, _) = match listen {
        None => (Box::new(HttpStream(stream)), Guard(Some(guard))),
        // Only the program knows when a plain TCP connection is between two requests.
        Some(_) => (Box::new(stream), Guard(None)),
    };
    Ok(match served.program.barrier.filter(|_| served.definition.syncs_replies(is_read_only)) {
        Some(barrier) => (Box::new(Synced::new(stream, move || barrier.pass())), guard),
        None => (stream, guard),
    })
}

pub(super) async fn serve(
    apps: &Apps,
    app: &Name,
    listen: Option<u16>,
    is_read_only: bool,
    mut stream: Stream,
) -> io::Result<()> {
    let connected = connect(apps, app, listen, is_read_only).await;
    send_verdict(&mut stream, connected.as_ref().map(drop)).await?;
    let Ok((mut program, _guard)) = connected else { return Ok(()) };
    copy_bidirectional(&mut stream, &mut program).await.map(drop)
}
