//! Length-prefixed framing of messages on a stream between nodes.

use std::convert::Infallible;
use std::io;

use postcard::{DeserializerError, UnexpectedEnd};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// An optional last field of a message. It takes no space if it is absent, and earlier versions
/// ignore it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trailing<T>(pub Option<T>);

impl<T: Serialize> Serialize for Trailing<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Some(value) => value.serialize(serializer),
            None => serializer.serialize_unit(),
        }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Trailing<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Trailing(T::deserialize(deserializer).ok()))
    }
}

/// Sends several messages in one write.
pub async fn write_messages(
    stream: &mut (impl AsyncWrite + Unpin),
    words: &[impl Serialize],
) -> io::Result<()> {
    let mut bytes = Vec::new();
    for payload in words {
        let payload = postcard::to_vec(payload).map_err(io::Error::other)?;
        bytes.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&payload);
    }
    stream.write_all(&bytes).await?;
    stream.flush().await
}

/// Reads one message of at most `most` bytes.
pub async fn read_message<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    most: usize,
) -> io::Result<T> {
    read_with_trailer::<T, ()>(stream, most).await.map(|(message, _)| message)
}

/// Reads a message, and the value that later versions append to it.
pub async fn read_with_trailer<T: DeserializeOwned, U: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    most: usize,
) -> io::Result<(T, Option<U>)> {
    let length = stream.read_u32_le().await? as usize;
    if length > most {
        return Err(io::Error::other(format!(
            "a message of {length} bytes exceeds the size limit"
        )));
    }
    let mut payload = vec![0; length];
    stream.read_exact(&mut payload).await?;
    decode(&payload).map_err(io::Error::other)
}

pub fn decode<T: DeserializeOwned, U: DeserializeOwned>(
    frame: &[u8],
) -> Result<(T, Option<U>), DeserializerError<UnexpectedEnd, Infallible>> {
    let (message, rest) = postcard::take_from_bytes(frame)?;
    Ok((message, (!rest.is_empty()).then(|| postcard::from_bytes(rest)).transpose()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trailing_field_is_compatible_in_both_directions() {
        let without = postcard::to_vec(&(1u8, 2u8)).unwrap();
        assert_eq!(postcard::to_vec(&(1u8, 2u8, Trailing::<u64>(None))).unwrap(), without);
        assert_eq!(decode(&without), Ok((1u8, Some((2u8, Trailing::<u64>(None))))));
        let with = postcard::to_vec(&(1u8, 2u8, Trailing(Some(300u64)))).unwrap();
        assert_eq!(decode(&with), Ok((1u8, Some((2u8, Trailing(Some(300u64)))))));
        assert_eq!(decode(&with), Ok((1u8, Some(2u8))));
    }
}
