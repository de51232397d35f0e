//! Bulk reads of many keys. The index records which operation of which entry set each register, and
//! the value is in the record log. Adjacent keys were often written far apart, so a listing reads
//! ahead: each entry is read once for all the keys of a page that it wrote, and pages grow as the
//! listing proceeds.
//!
//! A page stores all its keys in one contiguous buffer and all its values in another. A caller that
//! prints or compares a million keys can borrow them in place ([`Rows`]).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use quorate_machine::sorted::SortedMap;
use quorate_mirror::inventory::Item as InventoryItem;
use quorate_store::dag::{Kind, SlotName};
use quorate_store::entry::{Entry, Op};
use quorate_store::hash::Hash;
use quorate_store::reference::Reference;
use quorate_store::seal::Plain;
use quorate_store::sigchain::ChainPosition;
use quorate_store::value::{Found, Reading, Scan, read_all};

use super::NodeError;
use super::read::{Item, Keys, Snapshot, Value, start_after};

/// Number of keys in the first page of a listing.
const FIRST_KEYS: usize = 256;
/// Maximum number of keys in a page.
const MAX_KEYS: usize = 1 << 18;
/// Maximum bytes of keys in a page, and likewise of values.
const MAX_BYTES: usize = 32 << 20;
/// Total size of the entries read from the record log in one batch, in bytes.
const READ_BYTES: usize = 4 << 20;

/// A paginated listing of keys and their values, in key order.
#[derive(Debug)]
pub struct Pages {
    snapshot: Snapshot,
    keys: Keys,
    after: Option<Vec<u8>>,
    page_keys: usize,
}

impl Pages {
    /// Returns the next page. An empty page marks the end.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped, or if the requested data is corrupt on disk.
    pub async fn next(&mut self) -> Result<Vec<Item>, NodeError> {
        Ok(self.next_rows().await?.into_items())
    }

    /// Like [`next`](Self::next), but returns rows that borrow from the page's buffers.
    ///
    /// # Errors
    ///
    /// See [`next`](Self::next).
    pub async fn next_rows(&mut self) -> Result<Rows, NodeError> {
        let found = self.snapshot.reads(&self.keys, self.after.as_deref(), self.page_keys);
        let requested = found.all.len();
        let page = self.snapshot.rows_within(found, MAX_BYTES).await?;
        // If the page was truncated, request only as many keys next time as did fit.
        let got = page.reads.all.len();
        self.page_keys =
            if got < requested { got.max(1) } else { MAX_KEYS.min(4 * self.page_keys) };
        self.after = page.iter().next_back().map(|row| row.key.to_vec()).or(self.after.take());
        Ok(page)
    }
}

/// A list of keys with the result of each one's index lookup.
#[derive(Debug, Default)]
pub(super) struct Reads {
    keys: Vec<u8>,
    all: Vec<Read>,
    sets: SortedMap<usize, Vec<Vec<u8>>>,
    /// The registers whose values must be read from the log.
    wanted: Vec<RegisterRead>,
}

#[derive(Debug)]
struct Read {
    key_end: usize,
    value: CellValue,
    conflict: bool,
}

/// The value of one key in a page.
#[derive(Debug)]
enum CellValue {
    Nothing,
    Counter(i64),
    /// The range of the value in the page's value buffer, once it has been read.
    Register(Range<usize>),
    Set,
}

/// A register value to read: the operation that wrote it, and the index of its key in the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RegisterRead {
    place: ChainPosition,
    at: usize,
    op: u16,
}

impl Reads {
    pub(super) fn push(&mut self, key: &[u8], Reading { found, conflict }: Reading) {
        let at = self.all.len();
        self.keys.extend_from_slice(key);
        let value = match found {
            Found::Nothing => CellValue::Nothing,
            Found::Counter(value) => CellValue::Counter(value),
            Found::Register(write) => {
                self.wanted.push(RegisterRead { place: write.place, at, op: write.op });
                CellValue::Register(0..0)
            }
            Found::Set(members) => {
                self.sets.insert(at, members);
                CellValue::Set
            }
        };
        self.all.push(Read { key_end: self.keys.len(), value, conflict });
    }

    fn key(&self, at: usize) -> &[u8] {
        let start = at.checked_sub(1).map_or(0, |before| self.all[before].key_end);
        &self.keys[start..self.all[at].key_end]
    }
}

impl<K: AsRef<[u8]>> FromIterator<(K, Reading)> for Reads {
    fn from_iter<I: IntoIterator<Item = (K, Reading)>>(all: I) -> Reads {
        let mut reads = Reads::default();
        all.into_iter().for_each(|(key, reading)| reads.push(key.as_ref(), reading));
        reads
    }
}

/// The values of many keys, in the order in which they were requested.
#[derive(Debug, Default)]
pub struct Rows {
    reads: Reads,
    values: Vec<u8>,
}

/// A borrowed key and its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The current value. In a conflict, this is the winning value.
    pub value: RowValue<'a>,
    /// Whether the key has conflicting concurrent writes. A new write resolves the conflict.
    pub conflict: bool,
}

/// A borrowed [`Value`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowValue<'a> {
    /// A register's bytes.
    Register(&'a [u8]),
    /// A counter's total.
    Counter(i64),
    /// A set's members, in order.
    Set(&'a [Vec<u8>]),
}

fn reference_in(row: &Row<'_>) -> Option<Reference> {
    match row.value {
        RowValue::Register(value) => Reference::read(value),
        RowValue::Counter(_) | RowValue::Set(_) => None,
    }
}

impl<'a> From<&'a Value> for RowValue<'a> {
    fn from(value: &'a Value) -> RowValue<'a> {
        match value {
            Value::Register(value) => RowValue::Register(value),
            Value::Counter(value) => RowValue::Counter(*value),
            Value::Set(members) => RowValue::Set(members),
        }
    }
}

impl Rows {
    /// Iterates over the rows, skipping keys that have no value.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Row<'_>> {
        self.reads.all.iter().enumerate().filter_map(|(at, read)| {
            let value = match &read.value {
                CellValue::Nothing => return None,
                CellValue::Counter(value) => RowValue::Counter(*value),
                CellValue::Register(range) => RowValue::Register(&self.values[range.clone()]),
                CellValue::Set => {
                    RowValue::Set(self.reads.sets.get(&at).map_or(&[], Vec::as_slice))
                }
            };
            Some(Row { key: self.reads.key(at), value, conflict: read.conflict })
        })
    }

    /// Returns whether there are no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.reads.all.is_empty()
    }

    pub(super) fn into_items(mut self) -> Vec<Item> {
        let values = Bytes::from(std::mem::take(&mut self.values));
        let mut items = Vec::with_capacity(self.reads.all.len());
        for (at, read) in self.reads.all.iter().enumerate() {
            let value = match &read.value {
                CellValue::Nothing => continue,
                CellValue::Counter(value) => Value::Counter(*value),
                // Copy small values, because a retained slice would keep the whole page in memory.
                CellValue::Register(range) => {
                    Value::Register(match range.len() < values.len() / 2 {
                        true => Bytes::copy_from_slice(&values[range.clone()]),
                        false => values.slice(range.clone()),
                    })
                }
                CellValue::Set => Value::Set(self.reads.sets.remove(&at).unwrap_or_default()),
            };
            items.push(Item { key: self.reads.key(at).to_vec(), value, conflict: read.conflict });
        }
        items
    }

    /// Drops rows from the end until the values total at most `most_bytes`. Always keeps the first
    /// row.
    fn shrink_to(&mut self, most_bytes: usize) {
        if self.values.len() <= most_bytes || self.reads.all.len() <= 1 {
            return;
        }
        let range = |read: &Read| match &read.value {
            CellValue::Register(range) => range.clone(),
            _ => 0..0,
        };
        let (mut end, mut bytes) = (self.reads.all.len(), self.values.len());
        while bytes > most_bytes && end > 1 {
            end /= 2;
            bytes = self.reads.all[..end].iter().map(|read| range(read).len()).sum();
        }
        self.reads.all.truncate(end);
        self.reads.sets.split_off(&end);
        let mut values = Vec::with_capacity(bytes);
        for read in &mut self.reads.all {
            let lay = range(read);
            if let CellValue::Register(range) = &mut read.value {
                let start = values.len();
                values.extend_from_slice(&self.values[lay]);
                *range = start..values.len();
            }
        }
        self.values = values;
    }
}

impl Snapshot {
    /// Returns a paginated listing of the range `keys`, in key order.
    #[must_use]
    pub fn pages(&self, keys: Keys) -> Pages {
        Pages { snapshot: self.clone(), keys, after: None, page_keys: FIRST_KEYS }
    }

    /// Returns the values of those `keys` that exist. The keys must be in ascending order.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped, or if the requested data is corrupt on disk.
    pub async fn rows_at<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Rows, NodeError> {
        let reads = keys.iter().zip(read_all(&self.dag, keys));
        let present = reads.filter(|(_, reading)| reading.found != Found::Nothing);
        self.rows_within(present.collect(), usize::MAX).await
    }

    /// Scans the index for up to `most` keys of the range `keys` after `after`. Returns fewer if
    /// they are large.
    pub(super) fn reads(&self, keys: &Keys, after: Option<&[u8]>, most: usize) -> Reads {
        let start = start_after(keys, after);
        let mut scan = Scan::new(&self.dag, &start, &keys.prefix);
        let (mut reads, mut bytes) = (Reads::default(), 0);
        while reads.all.len() < most && bytes < MAX_BYTES {
            let Some((key, reading)) = scan.next_key() else { break };
            if keys.to.as_ref().is_some_and(|to| key >= &to[..]) {
                break;
            }
            bytes += key.len();
            if let Found::Set(members) = &reading.found {
                bytes += members.iter().map(Vec::len).sum::<usize>();
            }
            reads.push(key, reading);
        }
        reads
    }

    /// Returns all blobs that the store currently refers to, including every side of a conflict,
    /// keyed by hash.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped, or if the requested data is corrupt on disk.
    pub async fn references(&self) -> Result<BTreeMap<Hash, Reference>, NodeError> {
        let rows = self.referring_rows().await?;
        Ok(rows.iter().filter_map(|row| reference_in(&row)).map(|one| (one.content, one)).collect())
    }

    /// Returns each current reference to a blob with the entry that has it, for a mirror's inventory.
    pub(crate) async fn inventory(&self) -> Result<BTreeSet<InventoryItem>, NodeError> {
        let (rows, mut items) = (self.referring_rows().await?, BTreeSet::new());
        let mut rows = rows.iter();
        for name in self.dag.referring() {
            for write in self.dag.heads(name).iter().filter(|write| write.kind == Kind::Refer) {
                let (author, seq) =
                    (self.chains.chain(write.place.author).author(), write.place.seq);
                let reference = reference_in(&rows.next().expect("each reference has a row"));
                items.extend(reference.map(|it| InventoryItem {
                    content: it.content,
                    bytes: it.bytes,
                    author,
                    seq,
                }));
            }
        }
        Ok(items)
    }

    /// Returns whether this snapshot includes the item's entry, or knows that it is invalid.
    pub(crate) fn has_seen(&self, item: &InventoryItem) -> bool {
        item.is_seen_in(&self.chains)
    }

    /// Returns the keys that refer to a blob whose hash satisfies `is_wanted`.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped, or if the requested data is corrupt on disk.
    pub async fn keys_of_blobs(
        &self,
        is_wanted: impl Fn(&Hash) -> bool,
    ) -> Result<Vec<Vec<u8>>, NodeError> {
        let rows = self.referring_rows().await?;
        let wanted =
            rows.iter().filter(|row| reference_in(row).is_some_and(|one| is_wanted(&one.content)));
        let mut keys: Vec<Vec<u8>> = wanted.map(|row| row.key.to_vec()).collect();
        keys.dedup();
        Ok(keys)
    }

    async fn referring_rows(&self) -> Result<Rows, NodeError> {
        let mut reads = Reads::default();
        for name in self.dag.referring() {
            let (key, _) = SlotName::parts(name.as_bytes());
            let heads = self.dag.heads(name);
            for write in heads.iter().filter(|write| write.kind == Kind::Refer) {
                reads.push(&key, Reading { found: Found::Register(*write), conflict: false });
            }
        }
        self.rows_within(reads, usize::MAX).await
    }

    /// Reads the values for `reads`, skipping keys that have none.
    pub(super) async fn items(&self, reads: Reads) -> Result<Vec<Item>, NodeError> {
        Ok(self.rows_within(reads, usize::MAX).await?.into_items())
    }

    /// Reads the values for `reads`, or for a prefix of them whose values total at most
    /// `most_bytes`.
    pub(super) async fn rows_within(
        &self,
        mut reads: Reads,
        most_bytes: usize,
    ) -> Result<Rows, NodeError> {
        let mut wanted = std::mem::take(&mut reads.wanted);
        wanted.sort_unstable();
        let mut rows = Rows { reads, values: Vec::new() };
        let mut of_entries = wanted.chunk_by(|one, other| one.place == other.place).peekable();
        while of_entries.peek().is_some() {
            let (mut now, mut to_load, mut read_bytes) = (Vec::new(), Vec::new(), 0);
            while read_bytes < READ_BYTES.min(most_bytes)
                && let Some(of_entry) = of_entries.next()
            {
                if of_entry[0].at < rows.reads.all.len() {
                    let meta = self.chains.meta(of_entry[0].place);
                    let meta = meta.expect("the entry of a write is stored");
                    read_bytes += meta.bytes as usize;
                    to_load.push((meta.position, meta.hash));
                    now.push((meta.position, of_entry));
                }
            }
            let entries = self.node.recall(to_load).await?;
            for ((position, of_entry), entry) in now.into_iter().zip(&entries) {
                let found = self.look_up(entry, of_entry, &mut rows);
                found.ok_or(NodeError::Damaged { position })?;
            }
            rows.shrink_to(most_bytes);
        }
        Ok(rows)
    }

    /// Copies the values of the `wanted` registers from `entry` into `rows`, skipping dropped rows.
    /// Returns `None` if the entry does not contain an expected put.
    fn look_up(&self, entry: &Entry, wanted: &[RegisterRead], rows: &mut Rows) -> Option<()> {
        let (ops, plain) = (entry.ops(), self.keyring.open(entry));
        let hidden = plain.as_ref().map_or_default(Plain::ops);
        let count = rows.reads.all.len();
        for RegisterRead { op, at, .. } in wanted.iter().filter(|one| one.at < count) {
            let op = usize::from(*op);
            let set = ops.get(op).or_else(|| hidden.get(op.checked_sub(ops.len())?));
            let Some(Op::Put { key, value }) = set else { return None };
            if *key != rows.reads.key(*at) {
                return None;
            }
            let start = rows.values.len();
            rows.values.extend_from_slice(value);
            rows.reads.all[*at].value = CellValue::Register(start..rows.values.len());
        }
        Some(())
    }
}
