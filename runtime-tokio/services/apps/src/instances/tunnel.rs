//! Connections from an ingress to a program's port.

use std::io;

use quorate_core::apps::words::Name;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::net::streams::Stream;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Instances, Refusal, Request, TIMEOUT, send_verdict};
use crate::Apps;
use crate::probe::Probe;

/// A byte stream in both directions.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Delays the stop of a program on this node while it exists.
#[derive(Debug)]
pub struct Guard(
    #[expect(dead_code, reason = "only its lifetime matters")] Option<watch::Receiver<()>>,
);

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
            let (stream, guard) =
                connect(self.apps.as_ref().ok_or(Refusal::NotReady)?, app, listen).await?;
            return Ok((Box::new(stream), guard));
        }
        let stream = self.request(node, Request::Connect(app.clone(), listen), TIMEOUT).await?;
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
) -> Result<(TcpStream, Guard), Refusal> {
    let (served, guard) = apps.local.serving.get(app).ok_or(Refusal::NotReady)?;
    let port = served.definition.forwarded_port(listen).ok_or(Refusal::NotReady)?;
    let probe = Probe::of_app(&served.definition, apps.node.address());
    let connected = timeout(TIMEOUT, probe.connect_tcp(port)).await.map_err(io::Error::from)?;
    let stream = connected.map_err(Refusal::Failed)?;
    stream.set_nodelay(true)?;
    // Only the program knows when a plain TCP connection is between two requests.
    Ok((stream, Guard(listen.is_none().then_some(guard))))
}

pub(super) async fn serve(
    apps: &Apps,
    app: &Name,
    listen: Option<u16>,
    mut stream: Stream,
) -> io::Result<()> {
    let connected = connect(apps, app, listen).await;
    send_verdict(&mut stream, connected.as_ref().map(drop)).await?;
    let Ok((mut program, _guard)) = connected else { return Ok(()) };
    copy_bidirectional(&mut stream, &mut program).await.map(drop)
}
