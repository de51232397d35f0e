//! The primitives of the binary encoding. Integers are big-endian and have a fixed width, so each
//! value has exactly one encoding.

use alloc::vec::Vec;

use crate::error::Error;

/// Maximum length of a key or a set member, in bytes. It equals the store's limit.
pub const MAX_KEY_BYTES: usize = 1024;

/// The unread part of an input.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads all of `bytes`, which must start with `magic`.
    pub(crate) fn read_all<T>(
        bytes: &'a [u8],
        magic: &[u8],
        read: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut reader = Reader(bytes.strip_prefix(magic).ok_or(Error::Malformed)?);
        let value = read(&mut reader)?;
        if reader.0.is_empty() { Ok(value) } else { Err(Error::Malformed) }
    }

    pub(crate) fn bytes(&mut self, length: usize) -> Result<&'a [u8], Error> {
        self.0.split_off(..length).ok_or(Error::Malformed)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        self.bytes(N)?.try_into().map_err(|_| Error::Malformed)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, Error> {
        self.array().map(u8::from_be_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, Error> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, Error> {
        self.array().map(u64::from_be_bytes)
    }

    pub(crate) fn length(&mut self) -> Result<usize, Error> {
        usize::try_from(u32::from_be_bytes(self.array()?)).map_err(|_| Error::Malformed)
    }

    pub(crate) fn key(&mut self) -> Result<Vec<u8>, Error> {
        match usize::from(self.u16()?) {
            length @ ..=MAX_KEY_BYTES => Ok(self.bytes(length)?.to_vec()),
            _ => Err(Error::Malformed),
        }
    }

    /// Reads a count and that many elements. The count is untrusted, so nothing is preallocated.
    pub(crate) fn list<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        let mut elements = Vec::new();
        for _ in 0..self.length()? {
            elements.push(read(self)?);
        }
        Ok(elements)
    }
}

pub(crate) fn write_length(out: &mut Vec<u8>, length: usize) {
    out.extend_from_slice(&(length as u32).to_be_bytes());
}

pub(crate) fn write_key(out: &mut Vec<u8>, key: &[u8]) {
    out.extend_from_slice(&(key.len() as u16).to_be_bytes());
    out.extend_from_slice(key);
}
