//! Lists key ranges for `quorate list` and `quorate export`, either item by item or as preformatted
//! [lines].

use quorate_bulk::lines::{self, Form};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::read::Keys;

use super::handles::{Replies, send};
use super::protocol::{Failure, Reply};
use super::token::is_listed;

/// Number of bytes of formatted lines that are batched into one reply.
const LINES_BYTES: usize = 64 << 10;

/// Sends the first `limit` items in `keys`: as preformatted lines if `form` is given, otherwise one
/// reply per item. Fails afterwards if the log is damaged, since keys may be missing.
pub(super) async fn list(
    node: &Node,
    keys: Keys,
    limit: u64,
    form: Option<Form>,
    replies: &Replies,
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
                send(replies, Reply::Item(item.into())).await?;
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
                send(replies, Reply::lines(std::mem::replace(&mut text, next))).await?;
            }
        }
    }
    if !text.is_empty() {
        send(replies, Reply::lines(text)).await?;
    }
    complete
}

/// Fails while the store's log is missing records, so that a partial listing is not reported as complete.
pub async fn check_complete(node: &Node) -> Result<(), Failure> {
    if node.lacks_records().await? {
        let message = "the result is incomplete: the log is damaged, and is not repaired yet; see `quorate doctor`";
        return Err(Failure::storage(message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_runtime_tokio::node::values::{Row, RowValue};

    use super::super::protocol::{Blob, ItemDoc, ValueDoc};
    use super::*;

    #[test]
    fn a_line_is_the_document_of_its_item() {
        let members = [b"m".to_vec()];
        for (kind, document, value) in [
            (
                "register",
                ValueDoc::Register(Blob::from(&b"a \"b\"\n\xc3\xa9\x7f\x1f\\"[..])),
                RowValue::Register(b"a \"b\"\n\xc3\xa9\x7f\x1f\\"),
            ),
            ("register", ValueDoc::Register(Blob::from(&b"\xff"[..])), RowValue::Register(b"\xff")),
            ("counter", ValueDoc::Counter(-7), RowValue::Counter(-7)),
            ("set", ValueDoc::Set(vec![Blob::from(&b"m"[..])]), RowValue::Set(&members)),
        ] {
            for conflict in [true, false] {
                let (key, value) = (&b"k\x01"[..], value);
                let item = ItemDoc {
                    key: Blob::from(key),
                    kind: kind.into(),
                    value: document.clone(),
                    conflict,
                };
                let mut text = Vec::new();
                lines::add(&mut text, &Row { key, value, conflict }, Form::Json);
                let document = Reply::Item(item).document().unwrap();
                assert_eq!(String::from_utf8(text).unwrap(), format!("{document}\n"));
            }
        }
    }
}
