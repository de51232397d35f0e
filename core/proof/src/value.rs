//! The values that a proof can show, and their encoding.

use alloc::vec::Vec;

use crate::error::Error;
use crate::hash::{Hash, VALUE, sha256};
use crate::wire::{Reader, write_key, write_length};

const REGISTER: u8 = 0;
const COUNTER: u8 = 1;
const SET: u8 = 2;
const BLOB: u8 = 3;
const ENCRYPTED_BLOB: u8 = 4;

/// The value of a key. In a conflict, this is the winning value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Value {
    /// A register's bytes.
    Register(Vec<u8>),
    /// A counter's total.
    Counter(i64),
    /// A set's members, in ascending order.
    Set(Vec<Vec<u8>>),
    /// A register whose value is stored as a blob.
    Blob {
        /// The BLAKE3 hash of the stored bytes, which are the ciphertext if there is a key.
        hash: [u8; 32],
        /// The blob's length in bytes.
        length: u64,
        /// The key of this blob alone, if it is encrypted.
        key: Option<[u8; 32]>,
    },
}

impl Value {
    /// Returns the hash that stands for this value in the tree.
    #[must_use]
    pub fn hash(&self) -> Hash {
        if let Value::Register(bytes) = self {
            return Value::hash_register(bytes);
        }
        let mut encoded = Vec::new();
        self.write(&mut encoded);
        sha256(&[&[VALUE], &encoded])
    }

    /// Returns the [hash](Self::hash) of a register without copying its bytes.
    #[must_use]
    pub fn hash_register(bytes: &[u8]) -> Hash {
        let [a, b, c, d] = (bytes.len() as u32).to_be_bytes();
        sha256(&[&[VALUE, REGISTER, a, b, c, d], bytes])
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Value::Register(bytes) => {
                out.push(REGISTER);
                write_length(out, bytes.len());
                out.extend_from_slice(bytes);
            }
            Value::Counter(total) => {
                out.push(COUNTER);
                out.extend_from_slice(&total.to_be_bytes());
            }
            Value::Set(members) => {
                out.push(SET);
                write_length(out, members.len());
                members.iter().for_each(|member| write_key(out, member));
            }
            Value::Blob { hash, length, key } => {
                out.push(if key.is_some() { ENCRYPTED_BLOB } else { BLOB });
                out.extend_from_slice(hash);
                out.extend_from_slice(&length.to_be_bytes());
                out.extend(key.iter().flatten());
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Value, Error> {
        Ok(match reader.u8()? {
            REGISTER => {
                let length = reader.length()?;
                Value::Register(reader.bytes(length)?.to_vec())
            }
            COUNTER => Value::Counter(i64::from_be_bytes(reader.array()?)),
            SET => Value::Set(reader.list(Reader::key)?),
            kind @ (BLOB | ENCRYPTED_BLOB) => Value::Blob {
                hash: reader.array()?,
                length: reader.u64()?,
                key: (kind == ENCRYPTED_BLOB).then(|| reader.array()).transpose()?,
            },
            _ => return Err(Error::Malformed),
        })
    }
}
