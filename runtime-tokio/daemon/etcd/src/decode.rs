//! Splits a call's body into messages, and decodes each only if the result would be of a bounded size.
//!
//! Decoding multiplies: an operation of two bytes becomes a structure of several hundred.

use std::any::TypeId;
use std::io::Read;

use bytes::{Buf, Bytes, BytesMut};
use flate2::read::MultiGzDecoder;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;

use crate::proto::TxnRequest;
use crate::reply::{Format, Message};

/// Length of the flag and the length before a gRPC message.
const PREFIX_BYTES: usize = 5;
/// Maximum number of comparisons and operations in a transaction, or of values in a JSON document.
const MAX_ELEMENTS: usize = 1 << 15;
/// The memory of one decoded element, in bytes.
const ELEMENT_BYTES: usize = 512;
/// Maximum nesting of transactions that is counted. The decoder refuses less.
const MAX_DEPTH: u32 = 100;
/// The field number of [`RequestOp::request_txn`](crate::proto::RequestOp::request_txn).
const NESTED: u32 = 4;

pub(crate) struct Decoder {
    format: Format,
    /// Whether gRPC messages may be compressed with gzip.
    is_gzip: bool,
    /// Maximum size of a gRPC message. JSON may have twice as many bytes.
    max_bytes: usize,
    buffer: BytesMut,
    scan: Scan,
}

/// A complete message that has not been decoded.
pub(crate) struct Encoded {
    format: Format,
    bytes: Bytes,
    elements: usize,
}

/// How far a JSON document has been searched for its end.
#[derive(Default)]
struct Scan {
    offset: usize,
    depth: usize,
    elements: usize,
    is_in_string: bool,
    is_escaped: bool,
}

fn too_many() -> Status {
    Status::invalid_argument("etcdserver: too many operations in txn request")
}

fn malformed(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("grpc: error unmarshalling request: {error}"))
}

impl Decoder {
    pub(crate) fn new(format: Format, is_gzip: bool, max_bytes: usize) -> Decoder {
        Decoder { format, is_gzip, max_bytes, buffer: BytesMut::new(), scan: Scan::default() }
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the next message, or `None` if it has not arrived completely.
    pub(crate) fn next<M: Message>(&mut self) -> Result<Option<Encoded>, Status> {
        let encoded = match self.format {
            Format::Grpc => self.next_frame::<M>()?,
            Format::Json => self.next_document()?,
        };
        if encoded.is_some() && self.buffer.is_empty() {
            // An idle stream keeps no buffer.
            self.buffer = BytesMut::new();
        }
        Ok(encoded)
    }

    /// Fails if the body has ended inside a message.
    pub(crate) fn finish(&self) -> Result<(), Status> {
        match self.format {
            Format::Grpc if !self.buffer.is_empty() => Err(malformed("the message is incomplete")),
            Format::Json if self.scan.depth > 0 => {
                Err(Status::invalid_argument("invalid JSON: the document is incomplete"))
            }
            _ => Ok(()),
        }
    }

    fn exceeds_limit(&self, bytes: usize) -> Status {
        let limit = self.max_bytes;
        Status::resource_exhausted(format!(
            "grpc: received message larger than max ({bytes} vs. {limit})"
        ))
    }

    fn next_frame<M: Message>(&mut self) -> Result<Option<Encoded>, Status> {
        let Some(&[flag, ref length @ ..]) = self.buffer.first_chunk::<PREFIX_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        if length > self.max_bytes {
            return Err(self.exceeds_limit(length));
        }
        if self.buffer.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        self.buffer.advance(PREFIX_BYTES);
        let bytes = self.buffer.split_to(length).freeze();
        let bytes = match flag {
            0 => bytes,
            1 if self.is_gzip => self.decompress(&bytes)?,
            _ => return Err(malformed("it is compressed, but `grpc-encoding` does not say how")),
        };
        let mut elements = 0;
        if TypeId::of::<M>() == TypeId::of::<TxnRequest>() {
            count_elements(&bytes, MAX_DEPTH, &mut elements)?;
        }
        Ok(Some(Encoded { format: Format::Grpc, bytes, elements }))
    }

    fn decompress(&self, compressed: &[u8]) -> Result<Bytes, Status> {
        let mut bytes = Vec::new();
        let mut reader = MultiGzDecoder::new(compressed).take(self.max_bytes as u64 + 1);
        match reader.read_to_end(&mut bytes).map_err(malformed)? {
            length if length > self.max_bytes => Err(self.exceeds_limit(length)),
            _ => Ok(bytes.into()),
        }
    }

    fn next_document(&mut self) -> Result<Option<Encoded>, Status> {
        let is_complete = self.scan.advance(&self.buffer)?;
        if self.scan.offset > 2 * self.max_bytes {
            return Err(self.exceeds_limit(self.scan.offset));
        }
        if self.scan.elements > MAX_ELEMENTS {
            return Err(too_many());
        }
        Ok(is_complete.then(|| {
            let Scan { offset, elements, .. } = std::mem::take(&mut self.scan);
            Encoded { format: Format::Json, bytes: self.buffer.split_to(offset).freeze(), elements }
        }))
    }
}

impl Scan {
    /// Continues the search, and returns whether the document ends at `offset`.
    fn advance(&mut self, text: &[u8]) -> Result<bool, Status> {
        while let Some(&byte) = text.get(self.offset) {
            self.offset += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' if self.is_in_string => self.is_escaped = true,
                b'"' if self.depth > 0 => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string || byte.is_ascii_whitespace() => {}
                _ if self.depth == 0 && byte != b'{' => {
                    return Err(Status::invalid_argument("invalid JSON: expected an object"));
                }
                b'{' | b'[' => {
                    self.depth += 1;
                    self.elements += 1;
                }
                b',' => self.elements += 1,
                b'}' | b']' => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        return Ok(true);
                    }
                }
                _ => {}
            }
        }
        Ok(false)
    }
}

/// Adds the comparisons and operations of an encoded transaction to `count`.
fn count_elements(mut txn: &[u8], depth_left: u32, count: &mut usize) -> Result<(), Status> {
    while let Some((_, mut element)) = next_part(&mut txn)? {
        *count += 1;
        if *count > MAX_ELEMENTS || depth_left == 0 {
            return Err(too_many());
        }
        // An unknown field need not be a message. The decoder reports a malformed known one.
        while let Ok(Some((field, part))) = next_part(&mut element) {
            if field == NESTED {
                count_elements(part, depth_left - 1, count)?;
            }
        }
    }
    Ok(())
}

/// Returns the number and the bytes of a message's next field that has a length.
fn next_part<'a>(message: &mut &'a [u8]) -> Result<Option<(u32, &'a [u8])>, Status> {
    while !message.is_empty() {
        let (field, kind) = decode_key(message).map_err(malformed)?;
        if kind != WireType::LengthDelimited {
            skip_field(kind, field, message, DecodeContext::default()).map_err(malformed)?;
            continue;
        }
        let length = usize::try_from(decode_varint(message).map_err(malformed)?);
        let parts = length.ok().and_then(|length| message.split_at_checked(length));
        let (part, rest) = parts.ok_or_else(|| malformed("a field is longer than its message"))?;
        *message = rest;
        return Ok(Some((field, part)));
    }
    Ok(None)
}

impl Encoded {
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the memory of the decoded message, apart from its keys and values.
    pub(crate) fn structure_bytes(&self) -> usize {
        self.elements * ELEMENT_BYTES
    }

    pub(crate) fn decode<M: Message>(self) -> Result<M, Status> {
        if self.format == Format::Grpc {
            return M::decode(self.bytes).map_err(malformed);
        }
        let document = serde_json::from_slice(&self.bytes);
        let document =
            document.map_err(|error| Status::invalid_argument(format!("invalid JSON: {error}")))?;
        M::read(document, &[]).ok_or_else(|| {
            Status::invalid_argument("a field has the wrong type, or is not valid base64")
        })
    }
}

/// Decodes `input` as the requests of a call, for fuzzing. Its first byte selects the encoding, the
/// message and the size of the pieces in which the rest arrives. Returns the number of messages.
///
/// # Panics
///
/// If a transaction has more elements than were counted.
#[doc(hidden)]
#[must_use]
pub fn decode_requests(input: &[u8]) -> usize {
    use crate::proto::{CampaignRequest, ProclaimRequest, WatchRequest};

    fn elements(txn: &TxnRequest) -> usize {
        let ops = txn.success.iter().chain(&txn.failure);
        txn.compare.len()
            + ops.map(|op| 1 + op.request_txn.as_ref().map_or(0, elements)).sum::<usize>()
    }

    fn all<M: Message>(selector: u8, body: &[u8], count: fn(&M) -> usize) -> usize {
        let format = if selector & 1 == 0 { Format::Grpc } else { Format::Json };
        let mut decoder = Decoder::new(format, true, 1 << 16);
        let mut messages = 0;
        for piece in body.chunks(1 << (selector >> 4)) {
            decoder.push(piece);
            while let Some(encoded) = decoder.next::<M>().transpose() {
                let Ok(encoded) = encoded else { return messages };
                let counted = encoded.elements;
                let Ok(message) = encoded.decode() else { return messages };
                assert!(count(&message) <= counted, "an element was not counted");
                messages += 1;
            }
        }
        messages
    }

    let Some((&selector, body)) = input.split_first() else { return 0 };
    match (selector >> 1) & 3 {
        0 => all(selector, body, elements),
        1 => all::<WatchRequest>(selector, body, |_| 0),
        2 => all::<CampaignRequest>(selector, body, |_| 0),
        _ => all::<ProclaimRequest>(selector, body, |_| 0),
    }
}
