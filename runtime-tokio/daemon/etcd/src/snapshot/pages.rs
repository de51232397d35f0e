//! bbolt's file format, version 2, in little-endian byte order: buckets of sorted keys, each a B+tree.
//!
//! A page has a header, a table of elements, and their keys and values. It may continue over further
//! pages. Pages 0 and 1 name the root bucket, whose values name the roots of the others.
//!
//! The ports of bbolt map a whole file. This code streams it page by page, in constant memory.

use std::fs::File;
use std::hash::Hasher;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

const PAGE_BYTES: usize = 4_096;
/// The length of a page's header, of an element, and of a bucket's header.
const ITEM_BYTES: usize = 16;
/// The length of a meta page's fields before their checksum.
const META_BYTES: usize = 56;
const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

/// The kinds of pages.
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const FREELIST: u16 = 16;

/// The flag of a leaf element whose value is a bucket.
const IS_BUCKET: u32 = 1;

/// The pages before the first tree: two meta pages, and the list of free pages.
const FIRST_PAGE: u64 = 3;
/// The size at which a leaf is complete. It spans several pages, so that little of the last is wasted.
const LEAF_BYTES: usize = 8 * PAGE_BYTES;
/// The number of children of a complete branch.
const FANOUT: usize = 100;
/// Maximum depth of a tree that is read.
const MAX_DEPTH: usize = 32;
/// Maximum size of a page that is read, in bytes.
const MAX_PAGE_BYTES: usize = 256 << 20;

fn checksum(bytes: &[u8]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(bytes);
    hasher.finish()
}

/// Where the trees of a file end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    pub(super) fn bytes(self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

struct Element {
    key: Vec<u8>,
    /// A leaf's value.
    value: Vec<u8>,
    /// A branch's child.
    child: u64,
}

/// Writes a file from its first page to its last, with a few pages in memory.
///
/// The first page names the last, so a file is written twice: once to find its [`Layout`].
pub(super) struct Writer<'a> {
    out: &'a mut dyn Write,
    next_page: u64,
    buckets: Vec<Element>,
}

fn page_header(id: u64, kind: u16, count: usize, pages: usize) -> Vec<u8> {
    let count = u16::try_from(count).expect("a leaf is complete before it has that many elements");
    let overflow = pages as u32 - 1;
    [&id.to_le_bytes()[..], &kind.to_le_bytes(), &count.to_le_bytes(), &overflow.to_le_bytes()]
        .concat()
}

impl<'a> Writer<'a> {
    pub(super) fn new(out: &'a mut dyn Write, layout: Layout) -> io::Result<Writer<'a>> {
        for id in 0..FIRST_PAGE {
            let is_meta = id < 2;
            let mut page = page_header(id, if is_meta { META } else { FREELIST }, 0, 1);
            if is_meta {
                // The last number is for flags.
                page.extend([MAGIC, VERSION, PAGE_BYTES as u32, 0].map(u32::to_le_bytes).concat());
                // The root, its sequence, the list of free pages, the end, and the transaction.
                page.extend([layout.root, 0, 2, layout.pages, id].map(u64::to_le_bytes).concat());
                page.extend(checksum(&page[ITEM_BYTES..]).to_le_bytes());
            }
            page.resize(PAGE_BYTES, 0);
            out.write_all(&page)?;
        }
        Ok(Writer { out, next_page: FIRST_PAGE, buckets: Vec::new() })
    }

    /// Writes a bucket, whose keys must ascend.
    pub(super) fn bucket(
        &mut self,
        name: &[u8],
        entries: &mut dyn Iterator<Item = (Vec<u8>, Vec<u8>)>,
    ) -> io::Result<()> {
        // The unwritten elements of each level of branches, from the lowest.
        let mut levels = Vec::new();
        let mut leaf = Vec::<Element>::new();
        let mut bytes = ITEM_BYTES;
        for (key, value) in entries {
            assert!(leaf.last().is_none_or(|last| last.key < key), "the keys ascend");
            let size = ITEM_BYTES + key.len() + value.len();
            if bytes + size > LEAF_BYTES && !leaf.is_empty() {
                let written = self.page(LEAF, 0, &std::mem::take(&mut leaf))?;
                self.link(&mut levels, 0, written)?;
                bytes = ITEM_BYTES;
            }
            bytes += size;
            leaf.push(Element { key, value, child: 0 });
        }
        let mut top = self.page(LEAF, 0, &leaf)?;
        for mut children in levels {
            children.push(top);
            top = self.page(BRANCH, 0, &children)?;
        }
        let value = [top.child, 0].map(u64::to_le_bytes).concat();
        self.buckets.push(Element { key: name.to_vec(), value, child: 0 });
        Ok(())
    }

    /// Adds a child to a level. One always stays unwritten, so that the last branch gets two, as
    /// bbolt requires.
    fn link(
        &mut self,
        levels: &mut Vec<Vec<Element>>,
        at: usize,
        child: Element,
    ) -> io::Result<()> {
        if at == levels.len() {
            levels.push(Vec::new());
        }
        if levels[at].len() == FANOUT {
            let written = self.page(BRANCH, 0, &std::mem::take(&mut levels[at]))?;
            self.link(levels, at + 1, written)?;
        }
        levels[at].push(child);
        Ok(())
    }

    /// Writes a page, and returns the element of its parent.
    fn page(&mut self, kind: u16, flags: u32, elements: &[Element]) -> io::Result<Element> {
        let mut table = Vec::new();
        let mut data = Vec::new();
        for (at, Element { key, value, child }) in elements.iter().enumerate() {
            // The position counts from the element itself.
            let position = (ITEM_BYTES * (elements.len() - at) + data.len()) as u32;
            if kind == LEAF {
                let fields = [flags, position, key.len() as u32, value.len() as u32];
                table.extend(fields.map(u32::to_le_bytes).concat());
            } else {
                table.extend([position, key.len() as u32].map(u32::to_le_bytes).concat());
                table.extend(child.to_le_bytes());
            }
            data.extend_from_slice(key);
            data.extend_from_slice(value);
        }
        let bytes = ITEM_BYTES + table.len() + data.len();
        let pages = bytes.div_ceil(PAGE_BYTES);
        let id = self.next_page;
        self.next_page += pages as u64;
        let padding = &[0; PAGE_BYTES][..pages * PAGE_BYTES - bytes];
        for part in [&page_header(id, kind, elements.len(), pages)[..], &table, &data, padding] {
            self.out.write_all(part)?;
        }
        let key = elements.first().map_or_default(|first| first.key.clone());
        Ok(Element { key, value: Vec::new(), child: id })
    }

    pub(super) fn finish(mut self) -> io::Result<Layout> {
        let mut buckets = std::mem::take(&mut self.buckets);
        buckets.sort_by(|a, b| a.key.cmp(&b.key));
        let root = self.page(LEAF, IS_BUCKET, &buckets)?.child;
        Ok(Layout { root, pages: self.next_page })
    }
}

/// Receives a key, its value, and the value's offset in the file.
pub(super) type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8], u64) -> io::Result<()>;

/// Reads a file, whatever its bytes.
pub(super) struct Reader<'a> {
    file: &'a File,
    bytes: u64,
    page_bytes: u64,
    root: u64,
}

pub(super) fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("it is not a snapshot of etcd: {what}"))
}

fn part(bytes: &[u8], at: usize, length: usize) -> io::Result<&[u8]> {
    let part = bytes.get(at..).and_then(|rest| rest.get(..length));
    part.ok_or_else(|| malformed("an element is outside its page"))
}

/// Reads an integer of `length` bytes.
fn number(bytes: &[u8], at: usize, length: usize) -> io::Result<u64> {
    Ok(part(bytes, at, length)?.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

impl<'a> Reader<'a> {
    /// `bytes` is the length of the database in the file.
    pub(super) fn new(file: &'a File, bytes: u64) -> io::Result<Reader<'a>> {
        // Returns the transaction, the page size and the root.
        let meta = |offset: u64| -> io::Result<(u64, u64, u64)> {
            let mut fields = [0; META_BYTES + 8];
            file.read_exact_at(&mut fields, offset + ITEM_BYTES as u64)?;
            let is_valid = number(&fields, 0, 4)? == u64::from(MAGIC)
                && number(&fields, 4, 4)? == u64::from(VERSION)
                && number(&fields, META_BYTES, 8)? == checksum(&fields[..META_BYTES]);
            let found = (number(&fields, 48, 8)?, number(&fields, 8, 4)?, number(&fields, 16, 8)?);
            let is_usable = is_valid && found.1 >= 512;
            is_usable.then_some(found).ok_or_else(|| malformed("it has no valid first page"))
        };
        let first = meta(0)?;
        let (_, page_bytes, root) = first.max(meta(first.1)?);
        Ok(Reader { file, bytes, page_bytes, root })
    }

    /// Visits the keys of a bucket in order. Returns false if there is no such bucket.
    pub(super) fn bucket(&self, name: &[u8], visit: Visit<'_>) -> io::Result<bool> {
        let mut found = None;
        let mut find = |key: &[u8], value: &[u8], offset| {
            if key == name {
                found = Some((value.to_vec(), offset));
            }
            Ok(())
        };
        self.tree(self.root, 0, &mut self.bytes.clone(), &mut find)?;
        let Some((header, offset)) = found else { return Ok(false) };
        match number(&header, 0, 8)? {
            // A small bucket has its only leaf after its header.
            0 => leaf(
                header.get(ITEM_BYTES..).unwrap_or_default(),
                offset + ITEM_BYTES as u64,
                visit,
            )?,
            root => self.tree(root, 0, &mut self.bytes.clone(), visit)?,
        }
        Ok(true)
    }

    /// `unread` is the number of bytes that the tree may still have, which ends a cycle.
    fn tree(&self, id: u64, depth: usize, unread: &mut u64, visit: Visit<'_>) -> io::Result<()> {
        let offset = id.saturating_mul(self.page_bytes).min(self.bytes);
        let mut page = vec![0; ITEM_BYTES];
        self.file.read_exact_at(&mut page, offset)?;
        let length = (number(&page, 12, 4)? + 1).saturating_mul(self.page_bytes);
        let limit = (self.bytes - offset).min(*unread).min(MAX_PAGE_BYTES as u64);
        if number(&page, 0, 8)? != id || length > limit || depth > MAX_DEPTH {
            return Err(malformed("a page is missing, or is used twice"));
        }
        *unread -= length;
        page.resize(length as usize, 0);
        self.file.read_exact_at(&mut page, offset)?;
        if number(&page, 8, 2)? != u64::from(BRANCH) {
            return leaf(&page, offset, visit);
        }
        for at in 1..=number(&page, 10, 2)? as usize {
            self.tree(number(&page, ITEM_BYTES * at + 8, 8)?, depth + 1, unread, visit)?;
        }
        Ok(())
    }
}

fn leaf(page: &[u8], offset: u64, visit: Visit<'_>) -> io::Result<()> {
    if number(page, 8, 2)? != u64::from(LEAF) {
        return Err(malformed("a page has an unknown kind"));
    }
    for element in (1..=number(page, 10, 2)? as usize).map(|at| ITEM_BYTES * at) {
        let field = |index: usize| number(page, element + 4 * index, 4).map(|it| it as usize);
        let key_at = element + field(1)?;
        let key = part(page, key_at, field(2)?)?;
        let value_at = key_at + key.len();
        visit(key, part(page, value_at, field(3)?)?, offset + value_at as u64)?;
    }
    Ok(())
}
