//! Reads the header of the PROXY protocol, in which a load balancer names its client.

use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Buf;
use proxy_header::{Error, ParseConfig, ProxyHeader};
use tracing::warn;

use crate::connections::Accepted;

/// Maximum size of a header, in bytes. Version 2 allows no more.
const MAX_HEADER_BYTES: usize = 16 + (64 << 10);

/// What a load balancer says about a connection. Its own health checks name no addresses.
pub(crate) struct Origin {
    pub(crate) client: Option<IpAddr>,
    /// The address to which the client has connected.
    pub(crate) server: Option<IpAddr>,
    /// Whether the load balancer has terminated the client's TLS.
    pub(crate) is_tls: bool,
}

/// The header is required. If it were optional, the clients of a load balancer that sends none could
/// write their own.
pub(crate) async fn read(stream: &mut Accepted, balancer: IpAddr) -> io::Result<Origin> {
    static REFUSED: AtomicU64 = AtomicU64::new(0);
    loop {
        match ProxyHeader::parse(&stream.unread, ParseConfig::default()) {
            Ok((header, length)) => {
                let addresses = header.proxied_address();
                let origin = Origin {
                    client: addresses.map(|it| it.source.ip().to_canonical()),
                    server: addresses.map(|it| it.destination.ip().to_canonical()),
                    is_tls: header.ssl().is_some_and(|it| it.client_ssl()),
                };
                stream.unread.advance(length);
                return Ok(origin);
            }
            Err(Error::BufferTooShort) if stream.unread.len() < MAX_HEADER_BYTES => {
                stream.read_ahead().await?;
            }
            Err(error) => {
                if REFUSED.fetch_add(1, Ordering::Relaxed).wrapping_add(1).is_power_of_two() {
                    warn!(
                        %balancer,
                        "the ingress refuses a connection without a PROXY header: turn that protocol on in \
                         the load balancer, or remove its address from ingress_proxy_protocol"
                    );
                }
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
        }
    }
}
