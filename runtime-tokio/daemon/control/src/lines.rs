//! Reads and writes newline-delimited JSON on a stream, with a limit on the line length.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::protocol::{MAX_LINE_BYTES, Reply, Request, tagged};

/// Capacity, in bytes, that a line buffer retains between lines.
pub const KEPT_BYTES: usize = 64 << 10;

/// Reads and parses one line. Returns `None` at the end of the stream. Memory is allocated only as
/// data arrives.
pub async fn read<T: DeserializeOwned>(
    from: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<Option<T>> {
    read_on(from, &mut Vec::new()).await
}

/// Reads and parses one line, using `line` to buffer partial input. The buffer is empty again once
/// the line is complete. Cancel-safe: the future may be dropped and the call repeated with the same
/// buffer.
pub async fn read_on<T: DeserializeOwned>(
    from: &mut (impl AsyncBufRead + Unpin),
    line: &mut Vec<u8>,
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
            let value = tagged::read(line).map(Some).map_err(invalid);
            line.clear();
            line.shrink_to(KEPT_BYTES);
            return value;
        }
    }
}

/// Reads a reply, together with the raw payload that follows it, if it has one.
pub async fn read_reply(from: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Option<Reply>> {
    let mut reply = read(from).await?;
    match &mut reply {
        Some(Reply::Lines { bytes, text }) => *text = read_payload(from, *bytes).await?,
        Some(Reply::Piece { bytes, piece }) => *piece = read_payload(from, *bytes).await?.into(),
        _ => {}
    }
    Ok(reply)
}

/// Reads the page that follows an `ImportPage` request into that request. Other requests are
/// returned unchanged.
pub async fn with_page(
    mut request: Request,
    from: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<Request> {
    if let Request::ImportPage { bytes, page, .. } = &mut request {
        *page = read_payload(from, *bytes).await?.into();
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

/// Writes a request, followed by its page of rows if it has one.
pub async fn write_request(
    to: &mut (impl AsyncWrite + Unpin),
    request: &Request,
) -> io::Result<()> {
    write(to, request).await?;
    match request {
        Request::ImportPage { page, .. } => to.write_all(page).await,
        _ => Ok(()),
    }
}

/// Appends a reply and its raw payload, if any, to an output buffer.
pub fn append_reply(lines: &mut Vec<u8>, reply: &Reply) -> io::Result<()> {
    append(lines, reply)?;
    match reply {
        Reply::Lines { text, .. } => lines.extend_from_slice(text),
        Reply::Piece { piece, .. } => lines.extend_from_slice(piece),
        _ => {}
    }
    Ok(())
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
    use bytes::Bytes;

    use super::*;

    #[tokio::test]
    async fn lines_follow_the_reply_that_announces_them() {
        let mut sent = Vec::new();
        append_reply(&mut sent, &Reply::lines(b"1\n2\n".to_vec())).unwrap();
        append_reply(&mut sent, &Reply::End).unwrap();
        let mut stream = &sent[..];
        let Some(Reply::Lines { text, .. }) = read_reply(&mut stream).await.unwrap() else {
            panic!("no lines")
        };
        assert_eq!(text, b"1\n2\n");
        assert!(matches!(read_reply(&mut stream).await, Ok(Some(Reply::End))));
        let page = Bytes::from_static(b"\x00\n{");
        let request = Request::ImportPage { bytes: 3, page, dry_run: true, keep_going: false };
        let mut encoded = Vec::new();
        write_request(&mut encoded, &request).await.unwrap();
        let mut stream = &encoded[..];
        let request = read(&mut stream).await.unwrap().unwrap();
        let read = with_page(request, &mut stream).await.unwrap();
        assert!(
            matches!(read, Request::ImportPage { page, dry_run: true, .. } if &page[..] == b"\0\n{")
        );
        let cut = sent.iter().position(|byte| *byte == b'\n').unwrap() + 2;
        assert!(read_reply(&mut &sent[..cut]).await.is_err());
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
