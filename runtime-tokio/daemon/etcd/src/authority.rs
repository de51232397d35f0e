//! Masks HTTP/2's `:authority` field. Some gRPC clients put their list of endpoints there, which etcd
//! ignores, but for which `h2` resets the stream.
//!
//! The value is replaced by as many letters, so that both ends compute the same size for the table of
//! header compression (RFC 7541).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// Maximum size of a frame that is examined, in bytes. It must still be valid when it has grown.
const MAX_FRAME_BYTES: usize = 8 << 10;
/// The index of `:authority` in the static table.
const AUTHORITY: usize = 1;
/// The number of Huffman codes of each length, from 1 bit on. The code is canonical.
const CODES: [u64; 30] = [
    0, 0, 0, 0, 10, 26, 32, 6, 0, 5, 3, 2, 6, 2, 3, 0, 0, 0, 3, 8, 13, 26, 29, 12, 4, 15, 19, 29,
    0, 4,
];

/// Rewrites the bytes that a client sends. Anything but HTTP/2 is unchanged.
#[derive(Debug, Default)]
pub struct Masker {
    /// An incomplete preface or frame.
    held: BytesMut,
    /// The number of bytes that come before the next frame.
    passing: usize,
    has_begun: bool,
}

impl Masker {
    /// Takes the next bytes, and appends those that are ready to `out`.
    pub fn push(&mut self, bytes: &[u8], out: &mut BytesMut) {
        let (passed, rest) = bytes.split_at(self.passing.min(bytes.len()));
        self.passing -= passed.len();
        out.extend_from_slice(passed);
        self.held.extend_from_slice(rest);
        while let Some(length) = self.examine(out) {
            let passed = self.held.split_to(length.min(self.held.len()));
            self.passing = length - passed.len();
            out.extend_from_slice(&passed);
        }
        if self.held.is_empty() {
            self.held = BytesMut::new();
        }
    }

    /// Returns how many bytes pass unchanged, or `None` if more are needed to tell.
    fn examine(&mut self, out: &mut BytesMut) -> Option<usize> {
        if !self.has_begun {
            let is_prefix = self.held.iter().zip(PREFACE).all(|(got, wanted)| got == wanted);
            self.has_begun = !is_prefix || self.held.len() >= PREFACE.len();
            return self.has_begun.then_some(if is_prefix { PREFACE.len() } else { usize::MAX });
        }
        let header: [u8; FRAME_HEADER_BYTES] = *self.held.first_chunk()?;
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
        let end = FRAME_HEADER_BYTES + length;
        if header[3] != HEADERS || length > MAX_FRAME_BYTES {
            return Some(end);
        }
        let Some(masked) = mask(header[4], self.held.get(FRAME_HEADER_BYTES..end)?) else {
            return Some(end);
        };
        out.extend_from_slice(&(masked.len() as u32).to_be_bytes()[1..]);
        out.extend_from_slice(&header[3..]);
        out.extend_from_slice(&masked);
        self.held.advance(end);
        Some(0)
    }
}

/// Returns the masked payload of a `HEADERS` frame, or `None` if it has no literal `:authority`.
fn mask(flags: u8, payload: &[u8]) -> Option<Vec<u8>> {
    let start = usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);
    let padding = if flags & PADDED == 0 { 0 } else { usize::from(*payload.first()?) };
    let end = payload.len().checked_sub(padding)?;
    let mut rest = payload.get(start..end)?;
    loop {
        let name = match *rest.first()? {
            0x80.. => integer(&mut rest, 7).map(|_| None),
            0x40.. => integer(&mut rest, 6).map(Some),
            0x20.. => integer(&mut rest, 5).map(|_| None),
            _ => integer(&mut rest, 4).map(Some),
        };
        // An indexed field and a size update have no strings.
        let Some(name) = name? else { continue };
        let is_authority =
            name == AUTHORITY || (name == 0 && string(&mut rest)?.1 == b":authority");
        let value_start = end - rest.len();
        let (is_coded, value) = string(&mut rest)?;
        if is_authority {
            let length = if is_coded { decoded_length(value) } else { value.len() };
            let mut masked = payload[..value_start].to_vec();
            push_length(&mut masked, length);
            masked.resize(masked.len() + length, b'a');
            masked.extend(&payload[end - rest.len()..]);
            return Some(masked);
        }
    }
}

fn integer(rest: &mut &[u8], prefix_bits: u8) -> Option<usize> {
    let all = (1 << prefix_bits) - 1;
    let mut value = usize::from(*rest.split_off_first()?) & all;
    if value < all {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *rest.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn push_length(out: &mut Vec<u8>, length: usize) {
    out.push(length.min(0x7f) as u8);
    let Some(mut rest) = length.checked_sub(0x7f) else { return };
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// Returns whether a string has the Huffman code, and its bytes.
fn string<'a>(rest: &mut &'a [u8]) -> Option<(bool, &'a [u8])> {
    let is_coded = *rest.first()? >= 0x80;
    let length = integer(rest, 7)?;
    Some((is_coded, rest.split_off(..length)?))
}

fn decoded_length(coded: &[u8]) -> usize {
    let mut symbols = 0;
    // The position among the codes of the current length and the beginnings of longer ones.
    let mut rank = 0;
    let mut bits = 0;
    for bit in coded.iter().flat_map(|byte| (0..8).rev().map(move |at| byte >> at & 1)) {
        rank = 2 * rank + u64::from(bit);
        if rank < CODES[bits] {
            symbols += 1;
            (rank, bits) = (0, 0);
        } else {
            rank -= CODES[bits];
            bits += 1;
        }
    }
    symbols
}

/// A connection whose incoming bytes pass a [`Masker`].
pub(crate) struct Masked<S> {
    stream: S,
    masker: Masker,
    ready: BytesMut,
}

impl<S> Masked<S> {
    pub(crate) fn new(stream: S) -> Masked<S> {
        Masked { stream, masker: Masker::default(), ready: BytesMut::new() }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Masked<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Masked { stream, masker, ready } = self.get_mut();
        let start = buffer.filled().len();
        while ready.is_empty() {
            // An idle connection keeps no buffer.
            *ready = BytesMut::new();
            ready!(Pin::new(&mut *stream).poll_read(cx, buffer))?;
            if buffer.filled().len() == start {
                return Poll::Ready(Ok(()));
            }
            masker.push(&buffer.filled()[start..], ready);
            buffer.set_filled(start);
        }
        buffer.put_slice(&ready.split_to(ready.len().min(buffer.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Masked<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
