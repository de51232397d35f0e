//! `quorate list`, and the listing of `quorate export`: either item by item or as preformatted [lines].

use std::ops::Not;

use quorate_bulk::lines::{self, Form};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::read::Keys;

use crate::declaration::prelude::*;
use crate::protocol::ItemDoc;
use crate::reading::check_complete;
use crate::token::is_listed;

/// Number of bytes of formatted lines that are batched into one reply.
const LINES_BYTES: usize = 64 << 10;

pub(super) const DECLARATION: Declaration =
    declare::<List>().commands(&[runs::<ListArgs>("list", EXAMPLES).store(StoreOption::Selects)]);

const EXAMPLES: &[&str] =
    &["quorate list users/", "quorate list --from orders/1000 --to orders/2000 --limit 50"];

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct List {
    pub prefix: Blob,
    pub from: Option<Blob>,
    pub to: Option<Blob>,
    pub limit: Option<u64>,
    /// Whether to reply with lines instead of documents.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub lines: bool,
    /// Whether to format the lines for people rather than as JSON.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub plain: bool,
}

impl Operation for List {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "list";
    type Reply = ItemDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<ItemDoc>) -> Result<(), Failure> {
        let List { prefix, from, to, limit, lines, plain } = self;
        let keys = Keys { prefix: prefix.0, from: from.map(|it| it.0), to: to.map(|it| it.0) };
        let form = lines.then_some(if plain { Form::Plain } else { Form::Json });
        list(&context.handles.node, keys, limit.unwrap_or(u64::MAX), form, replies).await
    }
}

/// Sends the first `limit` items in `keys`: as preformatted lines if `form` is given, otherwise one
/// reply per item. Fails afterwards if the log is damaged, since keys may be missing.
async fn list(
    node: &Node,
    keys: Keys,
    limit: u64,
    form: Option<Form>,
    replies: &Replies<ItemDoc>,
) -> Result<(), Failure> {
    let complete = check_complete(node).await;
    let prefix = keys.prefix.clone();
    let mut pages = node.snapshot().await?.pages(keys);
    let (mut left, mut text) = (limit, Vec::new());

    while left > 0 {
        let Some(form) = form else {
            let page = pages.next().await?;
            if page.is_empty() {
                break;
            }
            let listed = page.into_iter().filter(|item| is_listed(&item.key, &prefix));
            for item in listed.take(usize::try_from(left).unwrap_or(usize::MAX)) {
                left -= 1;
                replies.send(ItemDoc::from(item)).await?;
            }
            continue;
        };

        let page = pages.next_rows().await?;
        if page.is_empty() {
            break;
        }
        for row in page.iter().filter(|row| is_listed(row.key, &prefix)) {
            if left == 0 {
                break;
            }
            left -= 1;
            lines::add(&mut text, &row, form);
            if text.len() >= LINES_BYTES {
                let next = Vec::with_capacity(text.capacity());
                replies.send_lines(std::mem::replace(&mut text, next)).await?;
            }
        }
    }

    if !text.is_empty() {
        replies.send_lines(text).await?;
    }
    complete
}

/// List keys and their values in key order
#[derive(Debug, Args)]
struct ListArgs {
    /// List only keys with this prefix
    prefix: Option<Blob>,
    /// Start at this key (inclusive)
    #[arg(long, value_name = "KEY")]
    from: Option<Blob>,
    /// Stop before this key (exclusive)
    #[arg(long, value_name = "KEY")]
    to: Option<Blob>,
    /// Maximum number of keys
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
}

impl Command for ListArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let ListArgs { prefix, from, to, limit } = self;
        let (prefix, plain) = (prefix.unwrap_or_default(), !client.out.is_json());
        client.ask(List { prefix, from, to, limit, lines: true, plain }).await
    }
}

#[cfg(test)]
mod tests {
    use quorate_runtime_tokio::node::values::{Row, RowValue};

    use super::*;
    use crate::protocol::{ValueDoc, ValueKind};

    #[test]
    fn a_line_is_the_document_of_its_item() {
        let members = [b"m".to_vec()];
        for (kind, document, value) in [
            (
                ValueKind::Register,
                ValueDoc::Register(Blob::from(&b"a \"b\"\n\xc3\xa9\x7f\x1f\\"[..])),
                RowValue::Register(b"a \"b\"\n\xc3\xa9\x7f\x1f\\"),
            ),
            (
                ValueKind::Register,
                ValueDoc::Register(Blob::from(&b"\xff"[..])),
                RowValue::Register(b"\xff"),
            ),
            (ValueKind::Counter, ValueDoc::Counter(-7), RowValue::Counter(-7)),
            (ValueKind::Set, ValueDoc::Set(vec![Blob::from(&b"m"[..])]), RowValue::Set(&members)),
        ] {
            for conflict in [true, false] {
                let (key, value) = (&b"k\x01"[..], value);
                let item =
                    ItemDoc { key: Blob::from(key), kind, value: document.clone(), conflict };
                let mut text = Vec::new();
                lines::add(&mut text, &Row { key, value, conflict }, Form::Json);
                let document = serde_json::to_value(item).unwrap();
                assert_eq!(String::from_utf8(text).unwrap(), format!("{document}\n"));
            }
        }
    }
}
