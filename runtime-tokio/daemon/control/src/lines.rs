//! Reads and writes newline-delimited JSON on a stream, with a limit on the line length.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::declaration::Request;
use super::protocol::wire::{ReplyLine, append_reply};
use super::protocol::{FindDecoder, MAX_LINE_BYTES, Reply, tagged};

/// Capacity, in bytes, that a line buffer retains between lines.
pub const KEPT_BYTES: usize = 64 << 10;

/// Reads and parses one line. Returns `None` at the end of the stream. Memory is allocated only as
/// data arrives.
pub async fn read<T: DeserializeOwned>(
    from: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<Option<T>> {
    read_on(from, &mut Vec::new(), tagged::read).await
}

/// Reads and parses one line, using `line` to buffer partial input. The buffer is empty again once
/// the line is complete. Cancel-safe: the future may be dropped and the call repeated with the same
/// buffer.
pub async fn read_on<T>(
    from: &mut (impl AsyncBufRead + Unpin),
    line: &mut Vec<u8>,
    parse: impl Fn(&[u8]) -> serde_json::Result<T>,
) -> io::Result<Option<T>> {
    loop {
        let arrived = from.fill_buf().await?;
        if arrived.is_empty() {
            return if line.is_empty() {
                Ok(None)
            } else {
                Err(invalid("the stream ended in the middle of a line"))
            };
        }
        let end = arrived.iter().position(|byte| *byte == b'\n');
        let taken = end.map_or(arrived.len(), |end| end + 1);
        if line.len() + taken > MAX_LINE_BYTES {
            return Err(invalid(format!("a line is longer than {MAX_LINE_BYTES} bytes")));
        }
        line.extend_from_slice(&arrived[..taken]);
        from.consume(taken);
        if end.is_some() {
            let value = parse(line).map(Some).map_err(invalid);
            line.clear();
            line.shrink_to(KEPT_BYTES);
            return value;
        }
    }
}

/// Reads a reply, together with the raw payload that follows it, if it has one.
pub async fn read_reply(
    from: &mut (impl AsyncBufRead + Unpin),
    expected: FindDecoder,
) -> io::Result<Option<Reply>> {
    Ok(match read_on(from, &mut Vec::new(), |line| ReplyLine::read(line, expected)).await? {
        Some(ReplyLine::Whole(reply)) => Some(reply),
        Some(ReplyLine::Announces(bytes, wrap)) => Some(wrap(read_payload(from, bytes).await?)),
        None => None,
    })
}

/// Reads the raw payload that follows a request's line into that request, if it has one.
pub async fn with_payload(
    mut request: Request,
    from: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<Request> {
    if let Some((bytes, payload)) = request.payload() {
        *payload = read_payload(from, bytes).await?.into();
    }
    Ok(request)
}

/// Reads a raw payload of exactly `bytes` bytes that follows a line.
pub(super) async fn read_payload(
    from: &mut (impl AsyncBufRead + Unpin),
    bytes: usize,
) -> io::Result<Vec<u8>> {
    if bytes > MAX_LINE_BYTES {
        return Err(invalid(format!(
            "a payload of {bytes} bytes exceeds the limit of {MAX_LINE_BYTES}"
        )));
    }
    let mut text = Vec::with_capacity(bytes);
    from.take(bytes as u64).read_to_end(&mut text).await?;
    if text.len() < bytes {
        Err(invalid("the stream ended in the middle of a payload"))
    } else {
        Ok(text)
    }
}

/// Writes a request, followed by its raw payload if it has one.
pub async fn write_request(
    to: &mut (impl AsyncWrite + Unpin),
    mut request: Request,
) -> io::Result<()> {
    let mut lines = Vec::new();
    request.append_to(&mut lines);
    to.write_all(&lines).await
}

/// Writes a reply, followed by its raw payload if it has one.
pub async fn write_reply(to: &mut (impl AsyncWrite + Unpin), reply: &Reply) -> io::Result<()> {
    let mut lines = Vec::new();
    append_reply(&mut lines, reply);
    to.write_all(&lines).await
}

/// Writes `value` as one line of JSON.
pub async fn write(to: &mut (impl AsyncWrite + Unpin), value: &impl Serialize) -> io::Result<()> {
    let mut line = Vec::new();
    append(&mut line, value)?;
    to.write_all(&line).await
}

/// Appends `value` to an output buffer as one line of JSON.
pub fn append(lines: &mut Vec<u8>, value: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *lines, value).map_err(invalid)?;
    lines.push(b'\n');
    Ok(())
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lines_follow_the_reply_that_announces_them() {
        let mut sent = Vec::new();
        append_reply(&mut sent, &Reply::Lines(b"1\n2\n".to_vec()));
        append_reply(&mut sent, &Reply::End);
        let mut stream = &sent[..];
        let Some(Reply::Lines(text)) = read_reply(&mut stream, |_| None).await.unwrap() else {
            panic!("no lines")
        };
        assert_eq!(text, b"1\n2\n");
        assert!(matches!(read_reply(&mut stream, |_| None).await, Ok(Some(Reply::End))));

        let cut = sent.iter().position(|byte| *byte == b'\n').unwrap() + 2;
        assert!(read_reply(&mut &sent[..cut], |_| None).await.is_err());
    }

    #[tokio::test]
    async fn lines_are_read_one_by_one_and_bounded() {
        let mut stream = &b"1\n[2]\n"[..];
        assert_eq!(read::<u8>(&mut stream).await.unwrap(), Some(1));
        assert_eq!(read::<Vec<u8>>(&mut stream).await.unwrap(), Some(vec![2]));
        assert_eq!(read::<u8>(&mut stream).await.unwrap(), None);
        for bad in [&b"1"[..], b"x\n", b"\n"] {
            assert!(read::<u8>(&mut &bad[..]).await.is_err());
        }
        let long = vec![b'1'; MAX_LINE_BYTES + 1];
        assert!(read::<u8>(&mut &long[..]).await.is_err());
    }
}
