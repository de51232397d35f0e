//! The encoding of keys in a backup. A store's part is a sequence of [rows](quorate_bulk::page). The registry's part is a
//! sequence of postcard tuples: key, value, create revision, modification revision, version.

use bytes::{Bytes, BytesMut};
use quorate_backup::{Part, PartReader, Repository};
use quorate_bulk::page::{self, Row};
use quorate_runtime_tokio::node::cluster::Item;
use quorate_runtime_tokio::node::values::RowValue;

use super::support::{failure, malformed};
use crate::protocol::Failure;

pub(super) fn add_row(out: &mut Vec<u8>, key: &[u8], value: RowValue<'_>) {
    match value {
        RowValue::Register(value) => page::add_register(out, key, value),
        RowValue::Counter(value) => page::add_counter(out, key, value),
        RowValue::Set(members) => page::add_set(out, key, members.iter().map(Vec::as_slice)),
    }
}

/// Reads the rows of a part, about a chunk at a time.
pub(super) struct RowReader {
    reader: PartReader,
    buffer: BytesMut,
    /// The bytes read so far.
    pub(super) done: u64,
}

impl RowReader {
    pub(super) fn new(repository: &Repository, part: &Part) -> RowReader {
        RowReader { reader: repository.read(part), buffer: BytesMut::new(), done: 0 }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Vec<Row>>, Failure> {
        while let Some(chunk) = self.reader.next().await.map_err(failure)? {
            self.done += chunk.len() as u64;
            self.buffer.extend_from_slice(&chunk);
            let whole = self.buffer.split_to(page::whole_rows(&self.buffer)).freeze();
            if !whole.is_empty() {
                return page::read(whole).map(Some).ok_or_else(|| malformed("a store"));
            }
        }
        if self.buffer.is_empty() { Ok(None) } else { Err(malformed("a store")) }
    }
}

type RegistryRecord = (Bytes, Bytes, u64, u64, u64);

pub(super) fn add_item(out: &mut Vec<u8>, item: Item) {
    let record: RegistryRecord =
        (item.key, item.value, item.create_revision, item.mod_revision, item.version);
    postcard::to_extend(&record, out).expect("serializing to a Vec cannot fail");
}

pub(super) fn read_items(mut bytes: &[u8]) -> Result<Vec<Item>, Failure> {
    let mut items = Vec::new();
    while !bytes.is_empty() {
        let (record, rest): (RegistryRecord, _) =
            postcard::take_from_bytes(bytes).map_err(|_| malformed("the registry"))?;
        let (key, value, create_revision, mod_revision, version) = record;
        items.push(Item { key, value, create_revision, mod_revision, version, lease: None });
        bytes = rest;
    }
    Ok(items)
}
