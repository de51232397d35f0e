//! Converts a store's values into those of a proof.

use quorate_proof::{Hash, Item, MAX_PROOF_BYTES, Query, RESERVED_PREFIX, Value};
use quorate_runtime_tokio::node::read::{Keys, Snapshot};
use quorate_runtime_tokio::node::values::{Row, RowValue, Rows};
use quorate_store::reference::Reference;

use crate::error::ProverError;

/// A lower bound on the encoded size of an item without its key and contents.
const ITEM_OVERHEAD: usize = 7;

/// Returns the rows that belong in the tree.
pub(crate) fn provable(rows: &Rows) -> impl Iterator<Item = Row<'_>> {
    rows.iter().filter(|row| !row.key.starts_with(RESERVED_PREFIX))
}

fn convert(value: RowValue<'_>) -> Value {
    match value {
        RowValue::Register(bytes) => match Reference::read(bytes) {
            Some(blob) => Value::Blob { hash: blob.content.0, length: blob.bytes, key: blob.key },
            None => Value::Register(bytes.to_vec()),
        },
        RowValue::Counter(total) => Value::Counter(total),
        RowValue::Set(members) => Value::Set(members.to_vec()),
    }
}

pub(crate) fn value_hash(value: RowValue<'_>) -> Hash {
    match value {
        RowValue::Register(bytes) if Reference::read(bytes).is_none() => {
            Value::hash_register(bytes)
        }
        other => convert(other).hash(),
    }
}

/// Reads the items that match `query`, but stops once they cannot fit in a proof.
pub(crate) async fn read(snapshot: &Snapshot, query: &Query) -> Result<Vec<Item>, ProverError> {
    let (mut items, mut bytes) = (Vec::new(), 0);
    let mut append = |rows: &Rows| {
        for Row { key, value, .. } in provable(rows) {
            let value = convert(value);
            bytes += ITEM_OVERHEAD + key.len() + content_bytes(&value);
            if bytes > MAX_PROOF_BYTES {
                return Err(ProverError::TooLarge);
            }
            items.push(Item { key: key.to_vec(), value });
        }
        Ok(())
    };
    if let Query::Key(key) = query {
        append(&snapshot.rows_at(&[key]).await?)?;
        return Ok(items);
    }
    let mut pages = snapshot.pages(Keys { prefix: query.bytes().to_vec(), ..Keys::default() });
    loop {
        let rows = pages.next_rows().await?;
        if rows.is_empty() {
            return Ok(items);
        }
        append(&rows)?;
    }
}

fn content_bytes(value: &Value) -> usize {
    match value {
        Value::Register(bytes) => bytes.len(),
        Value::Set(members) => members.iter().map(Vec::len).sum(),
        _ => 0,
    }
}
