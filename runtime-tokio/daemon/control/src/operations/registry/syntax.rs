//! Parsers for fencing tokens and transactions on the command line.

use std::ffi::OsString;

use crate::client::quoting::split;
use crate::protocol::cluster::{CompareDoc, FenceDoc, OpDoc, RelationDoc, SubjectDoc, TxnDoc};
use crate::protocol::{Blob, Failure};

pub(super) const TXN_HELP: &str = "\
Conditions, where OP is =, !=, < or >:
  value KEY OP VALUE      the key's value
  revision KEY OP N       the revision of its last change
  created KEY OP N        the revision at which it was created
  version KEY OP N        the number of writes since it was created
  exists KEY              the key exists
  absent KEY              the key does not exist

Steps:
  put KEY VALUE [LEASE]   set a key, optionally attached to a lease
  delete KEY              delete a key
  get KEY                 print a key's value
  if CONDITION [then STEP] [else STEP]
                          a nested transaction; each part may repeat

Conditions and steps are split into words as in a shell, so `put 'my key' ''` is a valid step. \
The exit code is 8 if a condition fails.";

/// Parses `NAME:TOKEN`, such as `jobs:42`. The name may contain colons.
pub(super) fn fence(text: &str) -> Result<FenceDoc, Failure> {
    let parts = text.rsplit_once(':').filter(|(name, _)| !name.is_empty());
    let read = |(name, token): (&str, &str)| {
        Some(FenceDoc { name: blob(name), token: token.parse().ok()? })
    };
    let expected = "expected a lock name and its fencing token, such as jobs:42 or \
                    $QUORATE_NAME:$QUORATE_TOKEN";
    parts.and_then(read).ok_or_else(|| Failure::usage(expected))
}

/// Parses a transaction condition.
pub(super) fn condition(text: OsString) -> Result<CompareDoc, Failure> {
    let words = words(&text)?;
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let relation = |text| match text {
        "=" => Some(RelationDoc::Equal),
        "!=" => Some(RelationDoc::NotEqual),
        "<" => Some(RelationDoc::Less),
        ">" => Some(RelationDoc::Greater),
        _ => None,
    };
    let read = match words[..] {
        ["exists", key] => Some((key, SubjectDoc::ModRevision(0), RelationDoc::Greater)),
        ["absent", key] => Some((key, SubjectDoc::ModRevision(0), RelationDoc::Equal)),
        ["value", key, operator, value] => {
            relation(operator).map(|operator| (key, SubjectDoc::Value(blob(value)), operator))
        }
        [what, key, operator, number] => {
            let number = number.parse::<u64>().ok();
            let subject = number.and_then(|number| match what {
                "revision" => Some(SubjectDoc::ModRevision(number)),
                "created" => Some(SubjectDoc::CreateRevision(number)),
                "version" => Some(SubjectDoc::Version(number)),
                _ => None,
            });
            subject.zip(relation(operator)).map(|(subject, operator)| (key, subject, operator))
        }
        _ => None,
    };
    let (key, subject, relation) = read.ok_or_else(|| syntax_error("condition", &text))?;
    Ok(CompareDoc { key: blob(key), subject, relation })
}

/// Parses a transaction step.
pub(super) fn step(text: OsString) -> Result<OpDoc, Failure> {
    let words = words(&text)?;
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let put = |key, value, lease| OpDoc::Put { key: blob(key), value: blob(value), lease };
    let read = match words[..] {
        ["put", key, value] => Some(put(key, value, None)),
        ["put", key, value, lease] => lease.parse().ok().map(|lease| put(key, value, Some(lease))),
        ["delete", key] => Some(OpDoc::Delete { key: blob(key) }),
        ["get", key] => Some(OpDoc::Get { key: blob(key) }),
        ["if", ..] => nested(&words)?.map(|txn| OpDoc::Txn(Box::new(txn))),
        _ => None,
    };
    read.ok_or_else(|| syntax_error("step", &text))
}

/// Parses pairs of a keyword and its quoted condition or step.
fn nested(words: &[&str]) -> Result<Option<TxnDoc>, Failure> {
    let mut txn = TxnDoc::default();
    for pair in words.chunks(2) {
        match *pair {
            ["if", text] => txn.compare.push(condition(text.into())?),
            ["then", text] => txn.then.push(step(text.into())?),
            ["else", text] => txn.otherwise.push(step(text.into())?),
            _ => return Ok(None),
        }
    }
    Ok(Some(txn))
}

fn words(text: &OsString) -> Result<Vec<String>, Failure> {
    let utf8 = text.to_str().ok_or_else(|| syntax_error("argument", text))?;
    split(utf8)
}

fn syntax_error(what: &str, text: &OsString) -> Failure {
    let message =
        format!("invalid {what} `{}`; see `quorate reg txn --help` for the syntax", text.display());
    Failure::usage(message)
}

fn blob(text: &str) -> Blob {
    Blob(text.as_bytes().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fence_has_a_name_and_a_token() {
        let read = fence("a:b:42").unwrap();
        assert_eq!((read.name, read.token), (blob("a:b"), 42));
        for bad in ["", "a", ":1", "a:", "a:b"] {
            assert!(fence(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn conditions_and_steps_parse() {
        let read = condition("value 'my key' != ''".into()).unwrap();
        assert_eq!((read.key, read.relation), (blob("my key"), RelationDoc::NotEqual));
        let read = condition("absent a".into()).unwrap();
        assert_eq!(read.subject, SubjectDoc::ModRevision(0));
        assert!(matches!(step("put a 1 77".into()), Ok(OpDoc::Put { lease: Some(77), .. })));
        for bad in ["", "absent", "value a ~ b", "revision a = x", "created a"] {
            assert!(condition(bad.into()).is_err(), "{bad}");
        }
        for bad in ["", "put a", "put a b c", "explode a", "if absent a", "if 'absent a' then"] {
            assert!(step(bad.into()).is_err(), "{bad}");
        }
    }
}
