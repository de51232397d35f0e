//! The JSON forms of a store key's value, its history and its watch updates.

use std::fmt;

use quorate_runtime_tokio::node::read::{Item, Value, Version, VersionChange};
use quorate_runtime_tokio::node::watch::Update;
use schemars::JsonSchema;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::blob::{Blob, BlobVisitor};
use super::tagged::tagged;

/// A value in JSON: a string, a number, or an array.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum ValueDoc {
    Counter(i64),
    Set(Vec<Blob>),
    Register(Blob),
}

/// Implemented manually, because the derived implementation would buffer each value in order to try
/// every variant.
impl<'de> Deserialize<'de> for ValueDoc {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ValueDoc, D::Error> {
        struct ValueVisitor;
        impl<'de> Visitor<'de> for ValueVisitor {
            type Value = ValueDoc;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string, an integer, a list of strings, or {\"hex\": \"…\"}")
            }
            fn visit_i64<E>(self, number: i64) -> Result<ValueDoc, E> {
                Ok(ValueDoc::Counter(number))
            }
            fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<ValueDoc, E> {
                let number = i64::try_from(number);
                number
                    .map(ValueDoc::Counter)
                    .map_err(|_| E::custom("the number does not fit in a signed 64-bit integer"))
            }
            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<ValueDoc, E> {
                BlobVisitor.visit_str(text).map(ValueDoc::Register)
            }
            fn visit_string<E: serde::de::Error>(self, text: String) -> Result<ValueDoc, E> {
                BlobVisitor.visit_string(text).map(ValueDoc::Register)
            }
            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<ValueDoc, A::Error> {
                let mut members = Vec::new();
                while let Some(member) = list.next_element()? {
                    members.push(member);
                }
                Ok(ValueDoc::Set(members))
            }
            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ValueDoc, A::Error> {
                BlobVisitor.visit_map(map).map(ValueDoc::Register)
            }
        }
        deserializer.deserialize_any(ValueVisitor)
    }
}

impl From<ValueDoc> for Value {
    fn from(value: ValueDoc) -> Value {
        match value {
            ValueDoc::Register(value) => Value::Register(value.0.into()),
            ValueDoc::Counter(value) => Value::Counter(value),
            ValueDoc::Set(members) => Value::Set(members.into_iter().map(|one| one.0).collect()),
        }
    }
}

/// The type of a store key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ValueKind {
    Register,
    Counter,
    Set,
}

/// A store key and its current value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ItemDoc {
    pub key: Blob,
    #[serde(rename = "type")]
    pub kind: ValueKind,
    pub value: ValueDoc,
    pub conflict: bool,
}

impl From<Item> for ItemDoc {
    fn from(item: Item) -> ItemDoc {
        let (kind, value) = match item.value {
            Value::Register(value) => (ValueKind::Register, ValueDoc::Register(Blob(value.into()))),
            Value::Counter(value) => (ValueKind::Counter, ValueDoc::Counter(value)),
            Value::Set(members) => {
                (ValueKind::Set, ValueDoc::Set(members.into_iter().map(Blob).collect()))
            }
        };
        let (key, conflict) = (Blob(item.key), item.conflict);
        ItemDoc { key, kind, value, conflict }
    }
}

/// What a write has done to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WriteKind {
    Put,
    Delete,
    Add,
    SetAdd,
    SetRemove,
}

impl WriteKind {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            WriteKind::Put => "put",
            WriteKind::Delete => "delete",
            WriteKind::Add => "add",
            WriteKind::SetAdd => "set_add",
            WriteKind::SetRemove => "set_remove",
        }
    }
}

/// One write to a key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct VersionDoc {
    pub author: String,
    pub seq: u64,
    pub hash: String,
    /// The time of the write, in milliseconds since the Unix epoch on the author's clock.
    pub written_ms: u64,
    pub change: WriteKind,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<ValueDoc>,
    pub head: bool,
    pub counts: bool,
}

impl From<Version> for VersionDoc {
    fn from(version: Version) -> VersionDoc {
        let (change, value) = match version.change {
            VersionChange::Put(value) => {
                (WriteKind::Put, Some(ValueDoc::Register(Blob(value.to_vec()))))
            }
            VersionChange::Delete => (WriteKind::Delete, None),
            VersionChange::Add(delta) => (WriteKind::Add, Some(ValueDoc::Counter(delta))),
            VersionChange::SetAdd(member) => {
                (WriteKind::SetAdd, Some(ValueDoc::Register(Blob(member))))
            }
            VersionChange::SetRemove(member) => {
                (WriteKind::SetRemove, Some(ValueDoc::Register(Blob(member))))
            }
        };
        VersionDoc {
            author: version.author.to_string(),
            seq: version.seq,
            hash: version.hash.to_string(),
            written_ms: version.written.0,
            change,
            value,
            head: version.head,
            counts: version.counts,
        }
    }
}

tagged! { "event", JsonSchema
    /// An update delivered by a store watch.
    pub enum UpdateDoc {
        Now(ItemDoc),
        Live,
        Changed(ItemDoc),
        Deleted { key: Blob },
        Lagged,
    }
}

impl From<Update> for UpdateDoc {
    fn from(update: Update) -> UpdateDoc {
        match update {
            Update::Now(item) => UpdateDoc::Now(item.into()),
            Update::Live => UpdateDoc::Live,
            Update::Changed { item: Some(item), .. } => UpdateDoc::Changed(item.into()),
            Update::Changed { key, item: None } => UpdateDoc::Deleted { key: Blob(key) },
            Update::Lagged => UpdateDoc::Lagged,
        }
    }
}
