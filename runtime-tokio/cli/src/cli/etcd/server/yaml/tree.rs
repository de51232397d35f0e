//! Builds a tree from the parser's events, and resolves aliases and merge keys.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use granit_parser::{Event, Parser, ScalarStyle, StrInput};

use super::error::Error;
use super::syntax::{self, MAX_DEPTH};

/// Maximum size of the tree in bytes. Aliases can make it exponentially larger than the file.
const MAX_TREE_BYTES: usize = 16 << 20;

/// A value and its position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::cli) struct Node {
    /// The line, counted from 1. For a value in a mapping, that of its key.
    pub(in crate::cli) line: usize,
    /// Whether an anchor is defined here, so that the value may be used elsewhere.
    pub(in crate::cli) has_anchor: bool,
    /// The value.
    pub(in crate::cli) value: Value,
}

/// The kinds of values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::cli) enum Value {
    /// No value.
    #[default]
    Null,
    /// A scalar without quotes, which may be a number or a boolean.
    Plain(String),
    /// Any other scalar.
    Text(String),
    /// A list.
    List(Vec<Node>),
    /// A mapping.
    Map(Vec<Entry>),
}

/// A key of a mapping, with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli) struct Entry {
    /// The key.
    pub(in crate::cli) key: String,
    /// Its value.
    pub(in crate::cli) node: Node,
    /// Whether the key is written here, but a later occurrence wins.
    pub(in crate::cli) is_replaced: bool,
}

/// Returns the documents in `text`, whose lines end with `\n`.
///
/// # Errors
///
/// Fails if the text is not YAML, or exceeds a limit.
pub(in crate::cli) fn parse(text: &str) -> Result<Vec<Node>, Error> {
    // etcd ends a line at Unicode's separators too, so a comment could otherwise hide a key that it sees.
    let text = syntax::modernize(text.replace(['\u{85}', '\u{2028}', '\u{2029}'], "\n"))?;
    let parser = syntax::parser(&text);
    let mut loader = Loader { parser, anchors: BTreeMap::new(), bytes: 0 };
    let mut documents = Vec::new();
    loop {
        match loader.next()? {
            (Event::StreamEnd { .. }, _) => return Ok(documents),
            (
                Event::StreamStart { .. } | Event::DocumentStart { .. } | Event::DocumentEnd { .. },
                _,
            ) => {}
            (event, line) => documents.push(loader.node(event, line, 0)?),
        }
    }
}

impl Node {
    /// Returns the approximate size in memory, and the depth.
    fn measure(&self) -> (usize, usize) {
        let add = |(bytes, depth): (usize, usize), (key, child): (usize, &Node)| {
            let (child_bytes, child_depth) = child.measure();
            (bytes + key + child_bytes, depth.max(child_depth + 1))
        };
        let own = (size_of::<Node>(), 0);
        match &self.value {
            Value::Null => own,
            Value::Plain(text) | Value::Text(text) => (own.0 + text.len(), 0),
            Value::List(items) => items.iter().map(|it| (0, it)).fold(own, add),
            Value::Map(entries) => entries.iter().map(|it| (it.key.len(), &it.node)).fold(own, add),
        }
    }
}

struct Loader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Node>,
    /// The size of all nodes so far, with their copies.
    bytes: usize,
}

impl<'a> Loader<'a> {
    fn next(&mut self) -> Result<(Event<'a>, usize), Error> {
        match self.parser.next() {
            Some(Ok((event, span))) => Ok((event, span.start.line())),
            Some(Err(error)) => Err(syntax::describe(&error)),
            None => Err(Error::invalid(1, "the file ends too early")),
        }
    }

    /// Reads the node that begins with `event`.
    fn node(&mut self, event: Event<'a>, line: usize, depth: usize) -> Result<Node, Error> {
        self.count((size_of::<Node>(), 0), line, depth)?;
        let (value, anchor) = match event {
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                let kind = tag.as_ref().map(|tag| tag.suffix());
                (scalar(&value, style, kind, line)?, anchor_id)
            }
            Event::SequenceStart { anchor_id, .. } => {
                (Value::List(self.children(depth)?), anchor_id)
            }
            Event::MappingStart { anchor_id, .. } => {
                (Value::Map(mapping(self.children(depth)?)?), anchor_id)
            }
            Event::Alias { anchor_id, .. } => {
                let node = self.anchors.get(&anchor_id).cloned();
                let node =
                    node.ok_or_else(|| Error::invalid(line, "an alias is inside its own anchor"))?;
                self.count(node.measure(), line, depth)?;
                return Ok(node);
            }
            _ => return Err(Error::invalid(line, "a value is missing")),
        };
        let node = Node { line, has_anchor: false, value };
        if anchor != 0 {
            self.count(node.measure(), line, depth)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(Node { has_anchor: anchor != 0, ..node })
    }

    /// Accounts for a node of this size and height, which is placed at `depth`.
    fn count(&mut self, measure: (usize, usize), line: usize, depth: usize) -> Result<(), Error> {
        let (bytes, height) = measure;
        self.bytes += bytes;
        if depth + height > MAX_DEPTH {
            return Err(syntax::too_deep(line));
        }
        if self.bytes > MAX_TREE_BYTES {
            return Err(Error::too_large(line, MAX_TREE_BYTES, "bytes of values and aliases"));
        }
        Ok(())
    }

    fn children(&mut self, depth: usize) -> Result<Vec<Node>, Error> {
        let mut children = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd { .. } | Event::MappingEnd { .. }, _) => return Ok(children),
                (event, line) => children.push(self.node(event, line, depth + 1)?),
            }
        }
    }
}

/// `tag` is the last part of the scalar's tag, such as `str`.
fn scalar(text: &str, style: ScalarStyle, tag: Option<&str>, line: usize) -> Result<Value, Error> {
    let is_plain = matches!(style, ScalarStyle::Plain { .. });
    let text = if matches!(style, ScalarStyle::Plain { implicit: true, .. }) { "" } else { text };
    let kind = tag.map(|tag| tag.trim_start_matches("tag:yaml.org,2002:"));
    Ok(match kind {
        Some("null") => Value::Null,
        Some("int" | "float" | "bool" | "merge") => Value::Plain(text.to_owned()),
        Some("binary") => {
            let bytes = BASE64_STANDARD.decode(text.replace('\n', "")).ok();
            let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
            Value::Text(text.ok_or_else(|| Error::invalid(line, "expected text in base64"))?)
        }
        None if is_plain && ["", "~", "null", "Null", "NULL"].contains(&text) => Value::Null,
        None if is_plain => Value::Plain(text.to_owned()),
        _ => Value::Text(text.to_owned()),
    })
}

/// Builds a mapping from alternating keys and values.
fn mapping(children: Vec<Node>) -> Result<Vec<Entry>, Error> {
    // Each entry, and whether it is merged.
    let mut all = Vec::new();
    let mut children = children.into_iter();
    while let Some((key, value)) = children.next().zip(children.next()) {
        let line = key.line;
        match key.value {
            Value::Plain(key) if key == "<<" => {
                all.extend(merge(value)?.into_iter().map(|entry| (entry, true)));
            }
            Value::Plain(key) | Value::Text(key) => {
                all.push((Entry { key, node: Node { line, ..value }, is_replaced: false }, false));
            }
            _ => {
                return Err(Error::invalid(line, "a key must be text: quote a value that has `{`"));
            }
        }
    }

    // The last occurrence of a key wins, even a merged one.
    let mut keys = BTreeSet::new();
    let mut entries = Vec::new();
    for (entry, is_merged) in all.into_iter().rev() {
        if entry.is_replaced || keys.insert(entry.key.clone()) {
            entries.push(entry);
        } else if !is_merged {
            entries.push(Entry { is_replaced: true, ..entry });
        }
    }
    entries.reverse();
    Ok(entries)
}

/// Returns the entries that a `<<` with this value adds. Of several mappings, the first wins.
fn merge(value: Node) -> Result<Vec<Entry>, Error> {
    let sources = match value.value {
        Value::List(sources) => sources,
        _ => vec![value],
    };
    let mut keys = BTreeSet::new();
    let mut merged = Vec::new();
    for source in sources {
        let Value::Map(entries) = source.value else {
            return Err(Error::invalid(source.line, "`<<` can merge only mappings"));
        };
        merged
            .extend(entries.into_iter().filter(|it| it.is_replaced || keys.insert(it.key.clone())));
    }
    Ok(merged)
}
