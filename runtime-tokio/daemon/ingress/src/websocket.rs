//! Joins the two sides of an upgraded connection, and ends a WebSocket with a close frame when its instance stops.

use std::io;
use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, sink, split};
use tokio::time::sleep;

/// How long the frame in progress and the closing handshake may delay a stop.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Size of one read from the program, in bytes.
const READ_BYTES: usize = 8 << 10;
const CLOSE_OPCODE: u8 = 8;
/// A close frame with the code 1012, "service restart", which tells a client to reconnect.
const RESTART: [u8; 4] = [0x80 | CLOSE_OPCODE, 2, 0x03, 0xf4];

/// Finds the boundaries between frames (RFC 6455, section 5.2). A close frame can be inserted only there.
#[derive(Default)]
struct Frames {
    /// The part of the next header that has been seen.
    header: Vec<u8>,
    payload_left: u64,
    has_closed: bool,
}

impl Frames {
    fn is_between(&self) -> bool {
        self.header.is_empty() && self.payload_left == 0
    }

    /// Returns how many more bytes certainly belong to the current frame.
    fn certain_bytes(&self) -> usize {
        usize::try_from(self.payload_left).unwrap_or(usize::MAX).max(1)
    }

    fn pass(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (taken, rest) = bytes.split_at(bytes.len().min(self.certain_bytes()));
            bytes = rest;
            if self.payload_left > 0 {
                self.payload_left -= taken.len() as u64;
            } else {
                self.header.extend(taken);
                self.read_header();
            }
        }
    }

    fn read_header(&mut self) {
        let [first, second, rest @ ..] = &self.header[..] else { return };
        let length_bytes = match second & 0x7f {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        let mask_bytes = if second & 0x80 == 0 { 0 } else { 4 };
        if rest.len() < length_bytes + mask_bytes {
            return;
        }
        self.payload_left = match &rest[..length_bytes] {
            [] => u64::from(second & 0x7f),
            digits => digits.iter().fold(0, |length, byte| length << 8 | u64::from(*byte)),
        };
        self.has_closed |= first & 0x0f == CLOSE_OPCODE;
        self.header.clear();
    }
}

/// Copies in both directions until the connection ends, or until shortly after `stop`. `stop` returns
/// a future, and each of those completes from the same moment on.
pub(crate) async fn relay<F: Future<Output = ()>>(
    client: impl AsyncRead + AsyncWrite,
    program: impl AsyncRead + AsyncWrite,
    stop: impl Fn() -> F,
) -> io::Result<()> {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_program, mut to_program) = split(program);
    // The client's answer to our close frame passes like any other, so the program sees an orderly close too.
    let upstream = async {
        let copied = copy(&mut from_client, &mut to_program).await;
        to_program.shutdown().await.and(copied)
    };
    let downstream = async {
        copy_frames(&mut from_program, &mut to_client, stop()).await?;
        copy(&mut from_program, &mut sink()).await?;
        to_client.shutdown().await
    };
    let late = async {
        stop().await;
        sleep(CLOSE_TIMEOUT).await;
    };
    tokio::select! {
        ended = async { tokio::try_join!(upstream, downstream) } => ended.map(drop),
        () = late => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// Copies until the end of the stream. After `stop` it finishes the current frame, and adds a close frame.
async fn copy_frames(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    stop: impl Future<Output = ()>,
) -> io::Result<()> {
    let mut stop = pin!(stop);
    let mut is_stopping = false;
    let mut frames = Frames::default();
    let mut buffer = vec![0; READ_BYTES];
    while !(is_stopping && frames.is_between()) {
        let wanted = if is_stopping { frames.certain_bytes().min(READ_BYTES) } else { READ_BYTES };
        let count = tokio::select! {
            biased;
            () = &mut stop, if !is_stopping => {
                is_stopping = true;
                continue;
            }
            count = from.read(&mut buffer[..wanted]) => count?,
        };
        if count == 0 {
            return Ok(());
        }
        frames.pass(&buffer[..count]);
        to.write_all(&buffer[..count]).await?;
        to.flush().await?;
    }
    if !frames.has_closed {
        to.write_all(&RESTART).await?;
    }
    to.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boundaries_are_found_however_the_bytes_arrive() {
        let all = [
            [&[0x81, 2][..], b"hi"].concat(),
            [&[0x82, 126, 1, 0][..], &[0x88; 256]].concat(),
            vec![0x89, 0],
            [&[0x02, 127, 0, 0, 0, 0, 0, 1, 0, 0][..], &[7; 65_536]].concat(),
        ];
        for size in [1, 3, 200, 100_000] {
            let mut frames = Frames::default();
            for frame in &all {
                let last = frame.chunks(size).count() - 1;
                for (index, piece) in frame.chunks(size).enumerate() {
                    frames.pass(piece);
                    assert_eq!(frames.is_between(), index == last);
                }
            }
            assert!(!frames.has_closed);
            frames.pass(&[&all.concat()[..], &RESTART].concat());
            assert!(frames.has_closed && frames.is_between());
        }
    }
}
