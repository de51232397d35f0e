//! The OPT record of EDNS (RFC 6891). It is parsed and encoded here because simple-dns 0.12
//! reverses the bytes of its TTL field, and so mistakes the DO bit for a version.

const TYPE: [u8; 2] = 41_u16.to_be_bytes();
/// The length of an OPT record without options.
pub(crate) const RECORD_BYTES: usize = 11;
/// "DNSSEC OK", in the first byte of the flags. A response echoes it (RFC 3225).
const DO: u8 = 0x80;
/// The upper eight bits of the response code BADVERS (16).
const BADVERS: u8 = 1;

/// The fields of a query's OPT record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Edns {
    pub(crate) udp_bytes: u16,
    version: u8,
    flags: u8,
}

/// The records after the question are truncated, or have two OPT records.
#[derive(Debug)]
pub(crate) struct Malformed;

impl Edns {
    /// Finds the OPT record among the `count` records that follow the question.
    pub(crate) fn find(mut records: &[u8], count: u16) -> Result<Option<Edns>, Malformed> {
        let mut found = None;
        for _ in 0..count {
            let (fixed, rest) =
                after_name(records).and_then(<[u8]>::split_first_chunk::<10>).ok_or(Malformed)?;
            let [type_0, type_1, size_0, size_1, _, version, flags, _, length_0, length_1] = *fixed;
            let length = usize::from(u16::from_be_bytes([length_0, length_1]));
            if [type_0, type_1] == TYPE {
                let udp_bytes = u16::from_be_bytes([size_0, size_1]);
                if records[0] != 0 || found.replace(Edns { udp_bytes, version, flags }).is_some() {
                    return Err(Malformed);
                }
            }
            records = rest.get(length..).ok_or(Malformed)?;
        }
        Ok(found)
    }

    pub(crate) fn is_supported(self) -> bool {
        self.version == 0
    }

    /// Appends the server's OPT record to a complete response.
    pub(crate) fn append_to(self, response: &mut Vec<u8>, udp_bytes: u16) {
        let additional = u16::from_be_bytes([response[10], response[11]]) + 1;
        response[10..12].copy_from_slice(&additional.to_be_bytes());
        let code = if self.is_supported() { 0 } else { BADVERS };
        response.push(0);
        response.extend(TYPE);
        response.extend(udp_bytes.to_be_bytes());
        response.extend([code, 0, self.flags & DO, 0, 0, 0]);
    }
}

fn after_name(mut bytes: &[u8]) -> Option<&[u8]> {
    loop {
        match *bytes.first()? {
            0 => return bytes.get(1..),
            length @ 1..=63 => bytes = bytes.get(1 + usize::from(length)..)?,
            0xc0.. => return bytes.get(2..),
            _ => return None,
        }
    }
}
