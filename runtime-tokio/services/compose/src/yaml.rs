//! A YAML tree with line numbers, in which aliases and merge keys are resolved.
//!
//! Scalars stay text, so that `1.10`, `022` and `22:22` keep their spelling.

use std::collections::{BTreeMap, BTreeSet};

use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::{ScanError, Scanner, TScalarStyle};

use crate::error::{Located, Problem};
use crate::interpolate::Scope;

/// Maximum nesting of lists and mappings.
const MAX_DEPTH: usize = 64;
/// Maximum number of lines whose indentation is corrected. Each takes a pass over the file.
const MAX_INDENTED_LINES: usize = 256;
/// Maximum number of columns by which one correction indents a line.
const MAX_INDENT: usize = 256;
/// Maximum size of the tree in bytes. Aliases can make it exponentially larger than the file.
const MAX_TREE_BYTES: usize = 16 << 20;

#[derive(Clone, Debug, Default)]
pub(crate) enum Value {
    #[default]
    Null,
    Text(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    /// The keys that lead here, such as `deploy.replicas`. It is set when the node is taken.
    pub(crate) key: String,
    pub(crate) line: usize,
    pub(crate) value: Value,
}

impl Node {
    pub(crate) fn expected(&self, expected: &'static str) -> Located {
        Located(self.line, Problem::Expected { key: self.key.clone(), expected })
    }

    pub(crate) fn as_text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn text(&self) -> Result<&str, Located> {
        self.as_text().ok_or_else(|| self.expected("a single value"))
    }

    pub(crate) fn is_map(&self) -> bool {
        matches!(self.value, Value::Map(_))
    }

    /// Returns whether this declares a volume or a network that exists outside the file.
    pub(crate) fn is_external(&self) -> bool {
        self.get("external").is_some_and(|it| !matches!(it.as_text(), Some("false" | "no")))
    }

    /// Returns the value of `name` in a mapping, unless it is null.
    pub(crate) fn get(&self, name: &str) -> Option<&Node> {
        let Value::Map(entries) = &self.value else { return None };
        let (_, node) = entries.iter().find(|(key, _)| key == name)?;
        Some(node).filter(|node| !matches!(node.value, Value::Null))
    }

    /// Removes `name` from a mapping, and returns its value unless it is null.
    pub(crate) fn take(&mut self, name: &str) -> Option<Node> {
        let Value::Map(entries) = &mut self.value else { return None };
        let (_, node) = entries.remove(entries.iter().position(|(key, _)| key == name)?);
        Some(node.below(&self.key, name)).filter(|node| !matches!(node.value, Value::Null))
    }

    /// Like [`Node::take`], for a single value. An empty one counts as absent.
    pub(crate) fn take_text(&mut self, name: &str) -> Result<Option<String>, Located> {
        let text = self.take(name).map(|node| node.text().map(str::to_owned)).transpose()?;
        Ok(text.filter(|text| !text.is_empty()))
    }

    pub(crate) fn take_flag(&mut self, name: &str) -> Result<Option<bool>, Located> {
        let Some(node) = self.take(name) else { return Ok(None) };
        match node.text()?.to_lowercase().as_str() {
            "true" | "yes" | "on" | "y" => Ok(Some(true)),
            "false" | "no" | "off" | "n" => Ok(Some(false)),
            _ => Err(node.expected("true or false")),
        }
    }

    /// Like [`Node::take`], for a mapping. An absent one is empty.
    pub(crate) fn take_map(&mut self, name: &str) -> Result<Node, Located> {
        match self.take(name) {
            Some(node) if !node.is_map() => Err(node.expected("a mapping")),
            node => Ok(node.unwrap_or_default()),
        }
    }

    /// Like [`Node::take`], for a list. Any other value counts as a list of one.
    pub(crate) fn take_list(&mut self, name: &str) -> Vec<Node> {
        self.take(name).map(Node::into_items).unwrap_or_default()
    }

    pub(crate) fn into_items(self) -> Vec<Node> {
        let Value::List(items) = self.value else { return vec![self] };
        items.into_iter().map(|item| Node { key: self.key.clone(), ..item }).collect()
    }

    /// Returns the entries of a mapping. A list of names counts as a mapping with null values.
    pub(crate) fn into_entries(self) -> Result<Vec<(String, Node)>, Located> {
        let entries = match self.value {
            Value::Null => Vec::new(),
            Value::Map(entries) => entries,
            _ => {
                let entry =
                    |it: Node| Ok((it.text()?.to_owned(), Node { value: Value::Null, ..it }));
                return self.into_items().into_iter().map(entry).collect();
            }
        };
        let entry = |(name, node): (String, Node)| (name.clone(), node.below(&self.key, &name));
        Ok(entries.into_iter().map(entry).collect())
    }

    fn below(self, parent: &str, name: &str) -> Node {
        let key = if parent.is_empty() { name.to_owned() } else { format!("{parent}.{name}") };
        Node { key, ..self }
    }

    /// Substitutes variables in all values.
    pub(crate) fn interpolate(&mut self, scope: &mut Scope<'_>) -> Result<(), Located> {
        match &mut self.value {
            Value::Null => Ok(()),
            Value::Text(text) => {
                *text = scope.expand(text).map_err(|problem| Located(self.line, problem))?;
                Ok(())
            }
            Value::List(items) => items.iter_mut().try_for_each(|it| it.interpolate(scope)),
            Value::Map(entries) => entries.iter_mut().try_for_each(|(_, it)| it.interpolate(scope)),
        }
    }

    /// Returns the approximate size in memory, and the depth.
    fn measure(&self) -> (usize, usize) {
        let add = |(bytes, depth): (usize, usize), (key, child): (usize, &Node)| {
            let (child_bytes, child_depth) = child.measure();
            (bytes + key + child_bytes, depth.max(child_depth + 1))
        };
        let own = (size_of::<Node>(), 0);
        match &self.value {
            Value::Null => own,
            Value::Text(text) => (own.0 + text.len(), 0),
            Value::List(items) => items.iter().map(|it| (0, it)).fold(own, add),
            Value::Map(entries) => entries.iter().map(|(key, it)| (key.len(), it)).fold(own, add),
        }
    }
}

pub(crate) fn parse(text: &str) -> Result<Node, Located> {
    let text = &indent_continuations(text);
    let parser = Parser::new_from_str(text);
    let mut loader = Loader { parser, anchors: BTreeMap::new(), copied_bytes: 0 };
    let mut root = Node { line: 1, ..Node::default() };
    loop {
        match loader.next()? {
            (Event::StreamEnd, _) => return Ok(root),
            (Event::StreamStart | Event::DocumentStart | Event::DocumentEnd, _) => {}
            (event, line) => match (loader.node(event, line, 0)?, &root.value) {
                (Node { value: Value::Null, .. }, _) => {}
                (node, Value::Null) => root = node,
                _ => return Err(invalid(line, "a second document begins here: remove its `---`")),
            },
        }
    }
}

/// Indents the lines of a bracketed list or a quoted value that YAML 1.2 finds too far left, such
/// as a `]` below its key. Compose accepts them, and their indentation has no meaning.
fn indent_continuations(text: &str) -> String {
    let mut text = text.to_owned();
    for _ in 0..MAX_INDENTED_LINES {
        let Some(error) = first_error(&text) else { break };
        let mut lines: Vec<&str> = text.split('\n').collect();
        let indent = |line: &str| line.len() - line.trim_start_matches(' ').len();
        let at = error.marker().line().saturating_sub(1);
        let column = error.marker().col();
        let is_left = |at: &usize| !lines[*at].trim().is_empty() && indent(lines[*at]) <= column;
        let found = match error.info() {
            "invalid indentation" | "invalid indentation in flow construct" => Some(at),
            // This error points to the opening quote.
            "invalid indentation in quoted scalar" => (at + 1..lines.len()).find(is_left),
            _ => None,
        };
        let Some(line) = found.and_then(|at| lines.get_mut(at)) else { break };
        let indented = " ".repeat(column.min(MAX_INDENT) + 2) + *line;
        *line = &indented;
        text = lines.join("\n");
    }
    text
}

fn first_error(text: &str) -> Option<ScanError> {
    let mut scanner = Scanner::new(text.chars());
    scanner.by_ref().for_each(drop);
    scanner.get_error()
}

fn invalid(line: usize, why: impl Into<String>) -> Located {
    Located(line, Problem::Yaml(why.into()))
}

struct Loader<'a> {
    parser: Parser<std::str::Chars<'a>>,
    anchors: BTreeMap<usize, Node>,
    copied_bytes: usize,
}

impl Loader<'_> {
    fn next(&mut self) -> Result<(Event, usize), Located> {
        match self.parser.next_token() {
            Ok((event, marker)) => Ok((event, marker.line())),
            Err(error) => Err(invalid(error.marker().line(), error.info())),
        }
    }

    /// Reads the node that begins with `event`.
    fn node(&mut self, event: Event, line: usize, depth: usize) -> Result<Node, Located> {
        if depth > MAX_DEPTH {
            return Err(Located(line, Problem::TooLarge(MAX_DEPTH, "levels of nesting")));
        }
        let (value, anchor, tag) = match event {
            Event::Scalar(text, TScalarStyle::Plain, anchor, None) => (plain(text), anchor, None),
            Event::Scalar(text, _, anchor, tag) => (Value::Text(text), anchor, tag),
            Event::SequenceStart(anchor, tag) => (Value::List(self.children(depth)?), anchor, tag),
            Event::MappingStart(anchor, tag) => (mapping(self.children(depth)?)?, anchor, tag),
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned();
                let node =
                    node.ok_or_else(|| invalid(line, "an alias is inside its own anchor"))?;
                self.count_copy(&node, line, depth)?;
                return Ok(node);
            }
            _ => return Err(invalid(line, "a value is missing")),
        };
        let is_null = tag.is_some_and(|tag| ["reset", "null"].contains(&tag.suffix.as_str()));
        let node =
            Node { key: String::new(), line, value: if is_null { Value::Null } else { value } };
        if anchor != 0 {
            self.count_copy(&node, line, depth)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn count_copy(&mut self, node: &Node, line: usize, depth: usize) -> Result<(), Located> {
        let (bytes, own_depth) = node.measure();
        self.copied_bytes += bytes;
        if depth + own_depth > MAX_DEPTH {
            return Err(Located(line, Problem::TooLarge(MAX_DEPTH, "levels of nesting")));
        }
        if self.copied_bytes > MAX_TREE_BYTES {
            return Err(Located(line, Problem::TooLarge(MAX_TREE_BYTES, "bytes in aliases")));
        }
        Ok(())
    }

    fn children(&mut self, depth: usize) -> Result<Vec<Node>, Located> {
        let mut children = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd | Event::MappingEnd, _) => return Ok(children),
                (event, line) => children.push(self.node(event, line, depth + 1)?),
            }
        }
    }
}

fn plain(text: String) -> Value {
    match text.as_str() {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        // Compose passes these to programs in lower case.
        "True" | "TRUE" | "False" | "FALSE" => Value::Text(text.to_lowercase()),
        _ => Value::Text(text),
    }
}

/// Builds a mapping from alternating keys and values.
fn mapping(children: Vec<Node>) -> Result<Value, Located> {
    let mut entries = Vec::new();
    let mut merged = Vec::new();
    let mut names = BTreeSet::new();
    let mut children = children.into_iter();
    while let Some((key, value)) = children.next().zip(children.next()) {
        let line = key.line;
        match key.value {
            Value::Text(name) if name == "<<" => merged.extend(value.into_items()),
            Value::Text(name) if names.insert(name.clone()) => {
                entries.push((name, Node { line, ..value }));
            }
            Value::Text(name) => {
                return Err(invalid(line, format!("`{}` occurs twice", name.escape_debug())));
            }
            _ => return Err(invalid(line, "a key must be text: quote a value that has `{`")),
        }
    }
    for source in merged {
        let Value::Map(more) = source.value else {
            return Err(invalid(source.line, "`<<` can merge only mappings"));
        };
        entries.extend(more.into_iter().filter(|(name, _)| names.insert(name.clone())));
    }
    Ok(Value::Map(entries))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_keys_win_over_merged_ones_and_earlier_over_later() {
        let text = "a: &a {x: 1, y: 1}\nb: &b {y: 2, z: 1.10}\nc: {<<: [*a, *b], x: 022}";
        let mut merged = parse(text).unwrap().take("c").unwrap();
        let values = ["x", "y", "z"].map(|name| merged.take_text(name).unwrap().unwrap());
        assert_eq!(values, ["022", "1", "1.10"]);
    }

    #[test]
    fn lists_and_quotes_may_continue_below_their_key() {
        let text = "a:\n  list: [\n  x,\n  'y'\n  ]\n  text: \"one\n\n  two\n three\"\n  last: 1";
        let mut node = parse(text).unwrap().take("a").unwrap();
        let list = node.take_list("list");
        assert_eq!(list.iter().map(Node::as_text).collect::<Vec<_>>(), [Some("x"), Some("y")]);
        assert_eq!(node.take_text("text"), Ok(Some("one\ntwo three".to_owned())));
        assert_eq!(node.take("last").unwrap().line, 10);
    }

    #[test]
    fn ambiguous_and_unbounded_files_are_refused() {
        let level = |n: usize| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1);
        let doubling = format!("a0: &a0 x\n{}", (1..40).map(level).collect::<String>());
        for (text, why) in [
            ("a: 1\na: 2", "twice"),
            ("a: 1\n---\nb: 2", "second document"),
            ("a: &a [*a]", "its own anchor"),
            ("<<: 1", "only mappings"),
            (&"- ".repeat(999), "nesting"),
            (&doubling, "aliases"),
        ] {
            assert!(parse(text).unwrap_err().1.to_string().contains(why), "{text}");
        }
    }
}
