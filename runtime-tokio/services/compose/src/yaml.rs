//! The tree of a Compose file, from which the conversion takes what it understands.

use quorate_yaml::Dialect;

use crate::error::{Located, Problem};
use crate::interpolate::Scope;

/// Maximum number of entries in a list or a mapping. No list of a definition can have as many.
const MAX_ENTRIES: usize = 512;
/// Maximum number of values in the file, counting each use of an alias.
const MAX_VALUES: usize = 65_536;
/// Maximum length of one name in a node's `key`, in characters. Each child has a copy.
const MAX_SHOWN_CHARS: usize = 128;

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
        self.take(name).map_or_default(Node::into_items)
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
        let name: String = name.chars().take(MAX_SHOWN_CHARS).collect();
        let key = if parent.is_empty() { name } else { format!("{parent}.{name}") };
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
}

pub(crate) fn parse(text: &str) -> Result<Node, Located> {
    let mut documents = quorate_yaml::parse(text, Dialect::Compose)?;
    documents.retain(|document| document.value != quorate_yaml::Value::Null);
    if let Some(second) = documents.get(1) {
        let why = "a second document begins here: remove its `---`";
        return Err(Located(second.line, Problem::Yaml(why.to_owned())));
    }
    documents.pop().map_or(Ok(Node { line: 1, ..Node::default() }), |root| convert(root, &mut 0))
}

/// `count` is the number of values so far.
fn convert(node: quorate_yaml::Node, count: &mut usize) -> Result<Node, Located> {
    use quorate_yaml::Value as Yaml;
    let line = node.line;
    *count += 1;
    if *count > MAX_VALUES {
        return Err(Located(line, Problem::TooLarge(MAX_VALUES, "values, with those of aliases")));
    }
    let too_long = Located(line, Problem::TooLarge(MAX_ENTRIES, "entries in a list or a mapping"));
    let value = match node.value {
        Yaml::Null => Value::Null,
        // Compose passes these to programs in lower case.
        Yaml::Plain(text) if ["True", "TRUE", "False", "FALSE"].contains(&&*text) => {
            Value::Text(text.to_lowercase())
        }
        Yaml::Plain(text) | Yaml::Text(text) => Value::Text(text),
        Yaml::List(items) if items.len() > MAX_ENTRIES => return Err(too_long),
        Yaml::Map(entries) if entries.len() > MAX_ENTRIES => return Err(too_long),
        Yaml::List(items) => {
            Value::List(items.into_iter().map(|it| convert(it, count)).collect::<Result<_, _>>()?)
        }
        Yaml::Map(entries) => {
            let entries = entries.into_iter().map(|it| Ok((it.key, convert(it.node, count)?)));
            Value::Map(entries.collect::<Result<_, Located>>()?)
        }
    };
    Ok(Node { key: String::new(), line, value })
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
