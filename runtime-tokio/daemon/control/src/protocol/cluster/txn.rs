//! Registry transactions.

use bytes::Bytes;
use quorate_core::registry::{Compare, Op, Relation, Subject};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::FenceDoc;
use crate::protocol::Blob;

/// A registry transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TxnDoc {
    pub compare: Vec<CompareDoc>,
    pub then: Vec<OpDoc>,
    pub otherwise: Vec<OpDoc>,
    pub fence: Option<FenceDoc>,
}

/// One condition that a transaction checks on a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CompareDoc {
    pub key: Blob,
    pub subject: SubjectDoc,
    pub relation: RelationDoc,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SubjectDoc {
    CreateRevision(u64),
    ModRevision(u64),
    Version(u64),
    Value(Blob),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RelationDoc {
    #[serde(rename = "=")]
    Equal,
    #[serde(rename = "!=")]
    NotEqual,
    #[serde(rename = "<")]
    Less,
    #[serde(rename = ">")]
    Greater,
}

impl From<CompareDoc> for Compare {
    fn from(compare: CompareDoc) -> Compare {
        let subject = match compare.subject {
            SubjectDoc::CreateRevision(revision) => Subject::CreateRevision(revision),
            SubjectDoc::ModRevision(revision) => Subject::ModRevision(revision),
            SubjectDoc::Version(version) => Subject::Version(version),
            SubjectDoc::Value(value) => Subject::Value(value.0.into()),
        };
        let relation = match compare.relation {
            RelationDoc::Equal => Relation::Equal,
            RelationDoc::NotEqual => Relation::NotEqual,
            RelationDoc::Less => Relation::Less,
            RelationDoc::Greater => Relation::Greater,
        };
        Compare { key: compare.key.0.into(), subject, relation }
    }
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum OpDoc {
    Put {
        key: Blob,
        value: Blob,
        lease: Option<u64>,
    },
    Delete {
        key: Blob,
    },
    Get {
        key: Blob,
    },
    /// A nested transaction, which needs feature level 3. Its conditions see the state before the
    /// outermost one.
    Txn(Box<TxnDoc>),
}

impl From<OpDoc> for Op {
    /// An [`Op`] cannot express a nested transaction, so that becomes a put that the registry
    /// refuses. Check [`TxnDoc::is_nested`] first.
    fn from(op: OpDoc) -> Op {
        match op {
            OpDoc::Put { key, value, lease } => {
                Op::Put { key: key.0.into(), value: value.0.into(), lease }
            }
            OpDoc::Delete { key } => Op::Delete { key: key.0.into() },
            OpDoc::Get { key } => Op::Get { key: key.0.into() },
            OpDoc::Txn(_) => Op::Put { key: Bytes::new(), value: Bytes::new(), lease: None },
        }
    }
}

impl TxnDoc {
    /// Returns whether this transaction contains another one.
    pub fn is_nested(&self) -> bool {
        self.levels().len() > 1
    }

    /// Returns this transaction and all that it contains.
    pub fn levels(&self) -> Vec<&TxnDoc> {
        let nested = self.then.iter().chain(&self.otherwise).flat_map(|op| match op {
            OpDoc::Txn(nested) => nested.levels(),
            _ => Vec::new(),
        });
        [self].into_iter().chain(nested).collect()
    }

    /// Iterates over the conditions of all levels.
    pub fn conditions(&self) -> impl Iterator<Item = &CompareDoc> {
        self.levels().into_iter().flat_map(|txn| &txn.compare)
    }

    /// Iterates over the operations in both branches of all levels.
    pub fn ops(&self) -> impl Iterator<Item = &OpDoc> {
        self.levels().into_iter().flat_map(|txn| txn.then.iter().chain(&txn.otherwise))
    }
}
