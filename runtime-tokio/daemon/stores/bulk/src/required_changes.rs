//! Computes the changes that an import must make to a store. An interrupted import can therefore be
//! repeated, and an import that changes nothing writes nothing. Registers and counters are
//! overwritten, and sets gain the imported members.

use std::slice;

use bytes::Bytes;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::read::Value;
use quorate_runtime_tokio::node::values::{Row as There, RowValue, Rows};
use quorate_store::store::{Change, WriteError};
use quorate_store::value::Type;
use tokio::task::yield_now;

use crate::page::Row;

/// Number of keys compared before yielding to other tasks on this thread, so that a concurrent
/// write does not wait for a whole page.
const KEYS_AT_ONCE: usize = 1_024;

/// The changes that give a key its imported value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequiredChanges {
    /// The key already has the value.
    Nothing,
    /// A single change, which is the usual case.
    One(Change),
    /// Several changes.
    Several(Vec<Change>),
}

impl RequiredChanges {
    /// Returns all changes.
    #[must_use]
    pub fn changes(&self) -> &[Change] {
        match self {
            RequiredChanges::Nothing => &[],
            RequiredChanges::One(change) => slice::from_ref(change),
            RequiredChanges::Several(changes) => changes,
        }
    }
}

/// A row's index, with the changes that it needs or the reason why it cannot be written.
pub type OfRow = (u64, Result<RequiredChanges, WriteError>);

/// Returns the changes that each of `rows` needs, assuming that the preceding rows are written. The
/// results are sorted by key, and the rows of one key keep their order, so that adjacent keys are
/// written together and can later be read together.
///
/// # Errors
///
/// Fails if the node has stopped.
pub async fn lacking(node: &Node, rows: &[Row]) -> Result<Vec<OfRow>, NodeError> {
    let mut order: Vec<usize> = (0..rows.len()).collect();
    order.sort_by(|one, other| rows[*one].0.cmp(&rows[*other].0));
    let of_keys: Vec<&[usize]> =
        order.chunk_by(|one, other| rows[*one].0 == rows[*other].0).collect();
    let mut found = Vec::with_capacity(rows.len());
    for some in of_keys.chunks(KEYS_AT_ONCE) {
        let keys: Vec<&Bytes> = some.iter().map(|same| &rows[same[0]].0).collect();
        compare(rows, some, &current_values(node, &keys).await?, &mut found);
        yield_now().await;
    }
    Ok(found)
}

/// Appends the changes for the rows of each key to `found`. `of_keys` holds the row indices per
/// key, and `existing` the current values.
fn compare(rows: &[Row], of_keys: &[&[usize]], existing: &Rows, found: &mut Vec<OfRow>) {
    let mut existing = existing.iter().peekable();
    for same in of_keys {
        let key = &rows[same[0]].0;
        let now = existing.next_if(|existing| existing.key == &key[..]);
        // A register with a conflict is written again, which resolves the conflict.
        let is_settled = |existing: &There<'_>| {
            !existing.conflict || !matches!(existing.value, RowValue::Register(_))
        };
        let now = now.filter(is_settled).map(|existing| existing.value);
        if let [at] = same {
            found.push((
                *at as u64,
                changes_for_row(key, &rows[*at].1, now).map(|(changes, _)| changes),
            ));
            continue;
        }
        // Each row of a key builds on the preceding ones.
        let mut current = now.map(owned);
        for at in *same {
            let row = changes_for_row(key, &rows[*at].1, current.as_ref().map(RowValue::from));
            let row = row.map(|(changes, after)| {
                current = after.or(current.take());
                changes
            });
            found.push((*at as u64, row));
        }
    }
}

/// Reads the current values of `keys`, which must be sorted. Unreadable values are omitted, so that
/// they are written again.
async fn current_values(node: &Node, keys: &[&Bytes]) -> Result<Rows, NodeError> {
    // The snapshot is dropped before anything is written, which would otherwise force a
    // copy-on-write.
    let snapshot = node.snapshot().await?;
    match snapshot.rows_at(keys).await {
        Err(NodeError::Forgotten | NodeError::Damaged { .. }) => {}
        rows => return rows,
    }
    let mut readable = Vec::new();
    for key in keys {
        match snapshot.get(key).await {
            Err(NodeError::Forgotten | NodeError::Damaged { .. }) => {}
            item => readable.extend(item?.map(|_| *key)),
        }
    }
    snapshot.rows_at(&readable).await
}

/// Returns the changes that turn the current value `existing` of `key` into `wanted`, and the
/// resulting value if it differs.
fn changes_for_row(
    key: &Bytes,
    wanted: &Value,
    existing: Option<RowValue<'_>>,
) -> Result<(RequiredChanges, Option<Value>), WriteError> {
    let refused = |holds, wanted| Err(WriteError::WrongType { key: key.clone(), holds, wanted });
    let nothing = Ok((RequiredChanges::Nothing, None));
    match (wanted, existing) {
        (Value::Register(_), Some(RowValue::Set(_))) => refused(Type::Set, Type::Register),
        (Value::Register(text), Some(RowValue::Counter(now))) => {
            let number = String::from_utf8_lossy(text).trim_ascii().parse();
            let Ok(number) = number else { return refused(Type::Counter, Type::Register) };
            if number == now { nothing } else { Ok(counter(key, number)) }
        }
        (Value::Register(value), Some(RowValue::Register(now))) if *value == now => nothing,
        (Value::Register(value), _) => {
            let put = Change::Put { key: key.clone(), value: value.clone() };
            Ok((RequiredChanges::One(put), Some(wanted.clone())))
        }
        (Value::Counter(_), Some(RowValue::Register(_))) => refused(Type::Register, Type::Counter),
        (Value::Counter(_), Some(RowValue::Set(_))) => refused(Type::Set, Type::Counter),
        (Value::Counter(number), Some(RowValue::Counter(now))) if *number == now => nothing,
        (Value::Counter(number), _) => Ok(counter(key, *number)),
        (Value::Set(_), Some(RowValue::Register(_))) => refused(Type::Register, Type::Set),
        (Value::Set(_), Some(RowValue::Counter(_))) => refused(Type::Counter, Type::Set),
        (Value::Set(members), existing) => {
            let mut current = match existing {
                Some(RowValue::Set(current)) => current.to_vec(),
                _ => Vec::new(),
            };
            let mut changes = Vec::new();
            for member in members {
                if let Err(index) = current.binary_search(member) {
                    current.insert(index, member.clone());
                    let member = member.clone().into();
                    changes.push(Change::SetAdd { key: key.clone(), member });
                }
            }
            if changes.is_empty() {
                return nothing;
            }
            Ok((RequiredChanges::Several(changes), Some(Value::Set(current))))
        }
    }
}

fn counter(key: &Bytes, number: i64) -> (RequiredChanges, Option<Value>) {
    (RequiredChanges::Several(set_counter(key.clone(), number)), Some(Value::Counter(number)))
}

/// Returns the changes that make `key` a counter with the given `value`: adding zero, which only a
/// counter accepts, and then putting the number.
#[must_use]
pub fn set_counter(key: Bytes, value: i64) -> Vec<Change> {
    let put = Change::Put { key: key.clone(), value: value.to_string().into() };
    vec![Change::Add { key, delta: 0 }, put]
}

fn owned(value: RowValue<'_>) -> Value {
    match value {
        RowValue::Register(value) => Value::Register(Bytes::copy_from_slice(value)),
        RowValue::Counter(value) => Value::Counter(value),
        RowValue::Set(members) => Value::Set(members.to_vec()),
    }
}
