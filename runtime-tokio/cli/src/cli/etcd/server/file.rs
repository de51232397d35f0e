//! Reads etcd's YAML file into flags.

use quorate_control::protocol::Failure;

use super::names;
use super::yaml::{self, Entry, Node, Value};

/// Maximum number of keys. etcd has about a hundred settings.
const MAX_KEYS: usize = 4_096;

/// A key of the file that etcd or Quorate may know.
pub(super) struct Key {
    /// The flag that it stands for, if that is known.
    pub(super) name: String,
    /// Its value in the form that a flag would have.
    pub(super) value: String,
    /// The key and its line, for messages.
    pub(super) origin: String,
    /// Why it has no effect, if so.
    pub(super) ignored: Option<&'static str>,
}

/// Where a key is.
#[derive(Clone, Copy, Default)]
struct Place {
    is_for_peers: bool,
    /// Whether it is in `client-transport-security` or `peer-transport-security`.
    is_security: bool,
    /// Why etcd does not read the keys here, if so.
    ignored: Option<&'static str>,
}

const UNKNOWN: &str = "etcd has no such key";

/// Returns the keys in the order in which etcd applies them.
pub(super) fn read(text: &str) -> Result<Vec<Key>, Failure> {
    let documents = yaml::parse(text).map_err(|error| Failure::usage(error.to_string()))?;
    let mut keys = Vec::new();
    for (index, document) in documents.iter().enumerate() {
        let ignored = (index > 0).then_some("only the first document of the file is read");
        add_mapping(document, Place { ignored, ..Place::default() }, &mut keys)?;
    }
    Ok(keys)
}

fn invalid(node: &Node, why: &str) -> Failure {
    Failure::usage(format!("line {}: {why}", node.line))
}

fn add_mapping(node: &Node, place: Place, keys: &mut Vec<Key>) -> Result<(), Failure> {
    let mut entries: Vec<&Entry> = match &node.value {
        Value::Map(entries) => entries.iter().collect(),
        Value::Null => return Ok(()),
        _ if place.ignored.is_some() => return Ok(()),
        _ => return Err(invalid(node, "expected lines such as `name: infra1`")),
    };
    // etcd converts the file to JSON, with sorted keys. That decides between `Name` and `name`.
    entries.sort_by_key(|entry| &entry.key);
    entries.into_iter().try_for_each(|entry| add_entry(entry, place, keys))
}

fn add_entry(entry: &Entry, mut place: Place, keys: &mut Vec<Key>) -> Result<(), Failure> {
    let Entry { node, .. } = entry;
    if keys.len() >= MAX_KEYS {
        return Err(invalid(node, &format!("the file has more than {MAX_KEYS} keys: simplify it")));
    }
    // Go matches keys in any case, and takes a long s for an s.
    let key = entry.key.to_lowercase().replace('ſ', "s");
    let shown = format!("`{:.128}`", entry.key.escape_debug().to_string());
    if entry.is_replaced {
        place.ignored = place.ignored.or(Some("a later key or `<<` replaces it"));
    }
    let is_for_peers = place.is_for_peers || key.starts_with("peer");
    if ["client-transport-security", "peer-transport-security"].contains(&&*key) {
        return add_mapping(node, Place { is_for_peers, is_security: true, ..place }, keys);
    }
    let name = flag_name(&key, place);
    let is_known = names::is_setting(&name) && name != "config-file";
    let is_protective = names::protective(&name).is_some();
    let value = text_of(node, is_protective);
    let is_read = place.ignored.is_none();
    if value.is_none() && (is_protective || (is_read && is_known && names::is_used(&name))) {
        let why = "expected a single value, or a list of values without commas";
        return Err(invalid(node, &format!("{shown}: {why}")));
    }
    if is_read && key == "initial_snapshot" {
        return Err(invalid(node, "write `initial-snapshot`"));
    }
    // Between braces, `a:true` is a key without a value.
    let is_empty = value.as_deref() == Some("") && !key.contains([':', '=']);
    if is_read && place.is_security && !is_known && !node.has_anchor && !is_empty {
        let why = "is no setting of TLS, so it would protect nothing: correct or remove it";
        return Err(invalid(node, &format!("{shown} {why}")));
    }
    let ignored = place.ignored.or((!is_known || value.is_none()).then_some(UNKNOWN));
    let origin = format!("{shown} in line {} of the file", node.line);
    keys.push(Key { name, value: value.unwrap_or_default(), origin, ignored });
    // The keys of an anchor count where it is used.
    if node.has_anchor {
        return Ok(());
    }
    let ignored = place.ignored.or(Some("it is inside a key that has no effect"));
    add_mapping(node, Place { is_for_peers, ignored, ..place }, keys)
}

fn flag_name(key: &str, place: Place) -> String {
    match (key.starts_with("allowed-"), place.is_for_peers) {
        (true, true) => format!("peer-cert-{key}"),
        (true, false) => format!("client-cert-{key}"),
        (false, true) => format!("peer-{key}"),
        (false, false) => key.to_owned(),
    }
}

/// Returns a value in the form that a flag would have. With `is_exact`, it refuses a list whose
/// entries would not be the same after they are joined and split again.
fn text_of(node: &Node, is_exact: bool) -> Option<String> {
    match &node.value {
        Value::Null => Some(String::new()),
        Value::Text(text) => Some(text.clone()),
        Value::Plain(text) => Some(number(text).unwrap_or_else(|| text.clone())),
        Value::List(items) => {
            let is_kept = |text: &String| !(is_exact && (text.is_empty() || text.contains(',')));
            let texts = items.iter().map(|item| text_of(item, is_exact).filter(is_kept));
            Some(texts.collect::<Option<Vec<_>>>()?.join(","))
        }
        Value::Map(_) => None,
    }
}

/// Returns a number in decimal digits. Go's templates write large integers with an exponent.
fn number(text: &str) -> Option<String> {
    let is_numeric = text.starts_with(|char: char| char.is_ascii_digit()) && !text.contains('_');
    let text = is_numeric.then_some(text)?;
    let whole = whole_number(text).map(|number| number.to_string());
    whole.or_else(|| text.parse::<f64>().ok().filter(|it| it.is_finite()).map(|it| it.to_string()))
}

/// Parses an integer as Go and its YAML library do: `8_589_934_592`, `0x10`, or `010` for eight.
pub(super) fn whole_number(text: &str) -> Option<i64> {
    let digits = text.replace('_', "").to_ascii_lowercase();
    let prefixed = [("0x", 16), ("0b", 2), ("0o", 8), ("0", 8)]
        .into_iter()
        .find_map(|(prefix, radix)| i64::from_str_radix(digits.strip_prefix(prefix)?, radix).ok());
    prefixed.or_else(|| digits.parse().ok())
}
