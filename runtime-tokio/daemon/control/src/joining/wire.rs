//! The join exchange: one line of JSON each way, on a stream that has authenticated both nodes.

use std::io;

use quorate_core::bootstrap::{Proof, Request, Response};
use quorate_runtime_tokio::net::streams::Stream;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};

use crate::lines;

/// The endpoint behind a node's listener.
pub(super) const ROOM: &str = "join";
/// Maximum length of a line. The sender may be unauthenticated.
const MAX_BYTES: u64 = 16 << 10;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SignedRequest {
    /// The id of the credential.
    pub(super) credential: u32,
    pub(super) proof: Proof,
    pub(super) request: Request,
    /// The name that the sender wants.
    pub(super) name: Option<String>,
    /// Whether the sender knows that it has no session with the receiver. One that the receiver has
    /// under the sender's id is then another machine's.
    #[serde(default)]
    pub(super) is_disconnected: bool,
    /// Whether another member of the sender's cluster has the address that was dialled.
    #[serde(default)]
    pub(super) is_objection: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) attestation: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SignedResponse {
    /// Absent if the credential is refused.
    pub(super) proof: Option<Proof>,
    pub(super) response: Response<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) attestation: Option<String>,
}

pub(super) async fn read<T: DeserializeOwned>(stream: &mut Stream) -> io::Result<T> {
    let line = lines::read(&mut BufReader::new(stream.take(MAX_BYTES))).await?;
    line.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

pub(super) async fn write(stream: &mut Stream, line: &impl Serialize) -> io::Result<()> {
    lines::write(stream, line).await?;
    stream.flush().await
}
