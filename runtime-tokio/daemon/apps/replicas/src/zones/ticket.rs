//! The zone ticket, and the first request that a cluster makes with it.

use quorate_core::apps::values::Name;
use quorate_core::apps::zone::{Gate, ZoneId};
use quorate_core::supervisor::protocol::{Met, RequestKind, ZoneRequest, ZoneResponse};
use quorate_core::ticket::{from_text, letters, to_text};
use quorate_runtime_tokio::net::streams::Streams;
use serde::{Deserialize, Serialize};

use super::transport::{ZoneError, exchange};

/// The prefix of a [`ZoneTicket`] in text form.
const PREFIX: &str = "quoratezone1";

/// A zone ticket: a line of text that lets another cluster become a standby zone for an
/// application. Its holder can read the databases and take the application over.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneTicket {
    /// The application's name.
    pub app: Name,
    /// See [`quorate_core::apps::zone::Zone::secret`].
    pub secret: String,
    /// The cluster that issued the ticket.
    pub zone: ZoneId,
    /// The issuing zone's endpoints.
    pub gates: Vec<Gate>,
}

impl std::fmt::Display for ZoneTicket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let bytes = postcard::to_vec(self).map_err(|_| std::fmt::Error)?;
        write!(f, "{PREFIX}{}", to_text(bytes))
    }
}

impl std::str::FromStr for ZoneTicket {
    type Err = String;

    fn from_str(text: &str) -> Result<ZoneTicket, String> {
        let text = letters(text);
        let rest = text.strip_prefix(PREFIX);
        let rest = rest.ok_or("this is not a zone ticket: `quorate zone invite APP` prints one")?;
        let pass = from_text(rest).and_then(|bytes| postcard::from_bytes(&bytes).ok());
        pass.ok_or_else(|| "the ticket is incomplete or mistyped: copy all of it again".to_owned())
    }
}

impl std::fmt::Debug for ZoneTicket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ZoneTicket").field("app", &self.app).finish_non_exhaustive()
    }
}

impl ZoneTicket {
    /// Contacts the issuing cluster, trying each of its nodes in turn.
    pub async fn meet(&self, streams: &Streams) -> Result<Met, ZoneError> {
        let mut last = ZoneError::EmptyTicket;
        for gate in &self.gates {
            let question = ZoneRequest {
                app: self.app.clone(),
                secret: self.secret.clone(),
                what: RequestKind::Meet,
            };
            match exchange(streams, gate, &question).await {
                Ok((ZoneResponse::Met(met), ..)) => return Ok(met),
                Ok((ZoneResponse::Refused(why), ..)) => last = ZoneError::Refused(why),
                Ok(_) => last = ZoneError::IssuerUnexpected,
                Err(error) => last = ZoneError::IssuerUnreachable(gate.address.clone(), error),
            }
        }
        Err(last)
    }
}
