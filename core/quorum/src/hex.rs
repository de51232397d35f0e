//! Fixed-length byte arrays that are written in hexadecimal.

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

/// Decodes exactly `2 * N` hexadecimal digits of either case.
pub(super) fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()?.try_into().ok()
}

/// Encodes `bytes` as hexadecimal into the buffer `digits`, which must be twice as long.
pub(super) fn encode<'a>(bytes: &[u8], digits: &'a mut [u8]) -> &'a str {
    HEXLOWER.encode_mut_str(bytes, digits)
}

/// Defines a newtype over a byte array. It is displayed and parsed as hexadecimal, and serialized
/// as hexadecimal in human-readable formats and as raw bytes in others.
macro_rules! hex_type {
    ($(#[$about:meta])* $name:ident, $len:literal) => {
        $(#[$about])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $name(pub [u8; $len]);

        impl ::core::fmt::Display for $name {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                f.write_str($crate::hex::encode(&self.0, &mut [0; 2 * $len]))
            }
        }

        impl ::core::fmt::Debug for $name {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                f.write_str($crate::hex::encode(&self.0[..5], &mut [0; 10]))
            }
        }

        impl $name {
            /// Parses hexadecimal digits of either case, exactly two per byte.
            #[must_use]
            pub fn from_hex(text: &str) -> Option<$name> {
                $crate::hex::decode(text).map($name)
            }
        }

        impl ::serde::Serialize for $name {
            fn serialize<S: ::serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                if to.is_human_readable() {
                    return to.serialize_str($crate::hex::encode(&self.0, &mut [0; 2 * $len]));
                }
                use ::serde::ser::SerializeTuple as _;
                let mut tuple = to.serialize_tuple($len)?;
                self.0.iter().try_for_each(|byte| tuple.serialize_element(byte))?;
                tuple.end()
            }
        }

        impl<'de> ::serde::Deserialize<'de> for $name {
            fn deserialize<D: ::serde::Deserializer<'de>>(from: D) -> Result<$name, D::Error> {
                struct Digits;
                impl<'de> ::serde::de::Visitor<'de> for Digits {
                    type Value = $name;
                    fn expecting(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                        write!(f, "{} bytes", $len)
                    }
                    fn visit_str<E: ::serde::de::Error>(self, text: &str) -> Result<$name, E> {
                        let wrong = || E::custom("not the right number of hexadecimal digits");
                        $name::from_hex(text).ok_or_else(wrong)
                    }
                    fn visit_seq<A: ::serde::de::SeqAccess<'de>>(
                        self,
                        mut seq: A,
                    ) -> Result<$name, A::Error> {
                        let mut bytes = [0; $len];
                        for (at, byte) in bytes.iter_mut().enumerate() {
                            let short = || ::serde::de::Error::invalid_length(at, &"bytes");
                            *byte = seq.next_element()?.ok_or_else(short)?;
                        }
                        Ok($name(bytes))
                    }
                }
                if from.is_human_readable() {
                    return from.deserialize_str(Digits);
                }
                from.deserialize_tuple($len, Digits)
            }
        }
    };
}

pub(super) use hex_type;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_are_exact() {
        assert_eq!(decode::<2>("0aFf"), Some([0x0a, 0xff]));
        for wrong in ["", "0aF", "0aFf0", "0aFg", "0a F", "+1+1", "éé"] {
            assert_eq!(decode::<2>(wrong), None, "{wrong}");
        }
        assert_eq!(encode(&[0x0a, 0xff], &mut [0; 4]), "0aff");
    }
}
