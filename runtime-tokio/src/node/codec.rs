//! Encodes a node's messages and records with postcard, which is also the encoding of entries.
//!
//! The memory that a peer can make this node allocate is bounded by the size of its frame: postcard
//! reserves space for no more elements than there are input bytes. Trailing bytes are rejected,
//! except by a node that records traces: they are the trace context.

use bytes::Bytes;
use quorate_machine::WallTime;
use quorate_node::{Body, Event, Message, Node, Record, StoreRecord};

use crate::net::class::Class;
use crate::net::frame::{Codec, Lane, WireError, decode, encode};
use crate::trace;

/// Number of records at the start of the log that may identify the node's store. A store is created
/// or joined before anything else is recorded.
const FIRST_RECORDS: u64 = 8;

/// The codec of [`quorate_node::Node`].
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeCodec;

impl Codec<Node> for NodeCodec {
    fn encode_message(&self, message: &Message, out: &mut Vec<u8>) {
        encode(message, out);
    }

    fn decode_message(&self, bytes: Bytes) -> Result<Message, WireError> {
        decode(&bytes)
    }

    fn decode_annotated(&self, bytes: Bytes) -> Result<(Message, Bytes), WireError> {
        if trace::tracer().is_none() {
            return Ok((decode(&bytes)?, Bytes::new()));
        }
        let (message, rest) =
            postcard::take_from_bytes(&bytes).map_err(|error| WireError(error.to_string()))?;
        Ok((message, bytes.slice_ref(rest)))
    }

    fn encode_record(&self, record: &Record, out: &mut Vec<u8>) {
        match record {
            Record::Store(record) => encode(record, out),
            Record::Cluster(record) => encode(record, out),
        }
    }

    fn decode_record(&self, lane: Lane, bytes: Bytes) -> Result<Record, WireError> {
        match lane {
            Lane::Store => match recorded_entry(&bytes) {
                Some(record) => Ok(Record::Store(record)),
                None => decode(&bytes).map(Record::Store),
            },
            Lane::Journal => decode(&bytes).map(Record::Cluster),
        }
    }

    fn record_lane(&self, record: &Record) -> Lane {
        match record {
            Record::Store(_) => Lane::Store,
            Record::Cluster(_) => Lane::Journal,
        }
    }

    fn message_lane(&self, message: &Message) -> Lane {
        match message {
            Message::Cluster(_) => Lane::Journal,
            _ => Lane::Store,
        }
    }

    fn message_class(&self, message: &Message) -> Class {
        match message {
            page if page.is_page() => Class::Bulk,
            Message::Handshake(_) => Class::InOrder,
            Message::Detector(_) | Message::Cluster(_) => Class::Control,
            _ => Class::Updates,
        }
    }

    fn is_urgent(&self, message: &Message) -> bool {
        message.is_urgent()
    }

    fn event_lane(&self, event: &Event) -> Lane {
        match event {
            Event::Cluster(_) => Lane::Journal,
            _ => Lane::Store,
        }
    }

    /// Lost records can be fetched again from peers, except for the first ones, which identify this
    /// node's store.
    fn damaged_record(&self, position: u64) -> Option<Record> {
        let (wall, body) = (WallTime::ZERO, Body::Damaged);
        (position >= FIRST_RECORDS).then_some(Record::Store(StoreRecord { position, wall, body }))
    }
}

/// Zero-copy fast path for decoding a record that contains an entry, as nearly all do. Returns
/// `None` for other records.
fn recorded_entry(bytes: &Bytes) -> Option<StoreRecord> {
    let (head, rest) = postcard::take_from_bytes::<(u64, WallTime, u32)>(bytes).ok()?;
    let (position, wall, kind) = head;
    let body = match kind {
        1 => Body::Entry,
        9 => Body::Lasting,
        _ => return None,
    };
    match postcard::take_from_bytes::<&[u8]>(rest) {
        Ok((entry, [])) => Some(StoreRecord { position, wall, body: body(bytes.slice_ref(entry)) }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::NodeId;
    use quorate_node::Contact;

    fn message() -> Message {
        let contact = |n| Contact { node: NodeId([n; 32]), address: format!("node{n}:4470") };
        Message::Contacts(vec![contact(1), contact(2)])
    }

    #[test]
    fn messages_and_records_are_read_back() {
        let mut out = vec![9];
        NodeCodec.encode_message(&message(), &mut out);
        assert_eq!(out[0], 9, "the encoding should be appended to the existing bytes");
        assert_eq!(NodeCodec.decode_message(out.split_off(1).into()), Ok(message()));
        for (body, is_entry) in [
            (Body::Entry(Bytes::from_static(b"entry")), true),
            (Body::Lasting(Bytes::from_static(b"entry")), true),
            (Body::Released, false),
        ] {
            let record = StoreRecord { position: 300, wall: WallTime(1), body };
            let mut out = Vec::new();
            NodeCodec.encode_record(&Record::Store(record.clone()), &mut out);
            let bytes = Bytes::from(out);
            assert_eq!(recorded_entry(&bytes).as_ref(), is_entry.then_some(&record));
            assert_eq!(NodeCodec.decode_record(Lane::Store, bytes), Ok(Record::Store(record)));
        }
    }

    #[test]
    fn damaged_bytes_are_an_error_or_another_message_and_never_a_panic() {
        let mut whole = Vec::new();
        NodeCodec.encode_message(&message(), &mut whole);
        for cut in 0..whole.len() {
            assert!(NodeCodec.decode_message(Bytes::copy_from_slice(&whole[..cut])).is_err());
        }
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let _ = NodeCodec.decode_message(bytes.into());
        }
        whole.push(0);
        assert!(NodeCodec.decode_message(whole.into()).is_err());
    }
}
