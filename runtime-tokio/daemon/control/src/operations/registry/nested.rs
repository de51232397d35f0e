//! Executes transactions that contain other transactions. They need feature level 3.

use quorate_runtime_tokio::node::cluster::{ClusterError, Compare, Relation, Subject, kv};

use crate::cluster::Call;
use crate::protocol::Failure;
use crate::protocol::cluster::{CompareDoc, OpDoc, OutcomeDoc, TxnDoc};

/// Maximum size of the values that a transaction returns, in bytes.
const MAX_READ_BYTES: usize = 2 << 20;

fn compare(doc: &CompareDoc) -> Result<kv::Compare, Failure> {
    let Compare { key, subject, relation } = doc.clone().into();
    let signed = |number: u64| number.try_into().unwrap_or(i64::MAX);
    let operand = match subject {
        // At this level a missing key is not unequal to a value, unlike in a plain transaction.
        Subject::Value(_) if relation == Relation::NotEqual => {
            let message = "a transaction with nested ones cannot compare a value with `!=`: use `=`, and swap the branches";
            return Err(Failure::usage(message));
        }
        Subject::Value(value) => kv::Operand::Value(value),
        Subject::CreateRevision(it) => kv::Operand::Created(signed(it)),
        Subject::ModRevision(it) => kv::Operand::Modified(signed(it)),
        Subject::Version(it) => kv::Operand::Version(signed(it)),
    };
    Ok(kv::Compare { keys: kv::Keys::One(key), relation, operand })
}

/// Translates one level, and adds the deeper ones to `txn`. The JSON decoder limits the depth.
fn branch(doc: &TxnDoc, txn: &mut kv::Txn) -> Result<kv::Branch, Failure> {
    let mut op = |op: &OpDoc| {
        Ok(match op.clone() {
            OpDoc::Put { key, value, lease } => kv::Op::Put(kv::Put {
                key: key.0.into(),
                value: Some(value.0.into()),
                lease,
                keeps_lease: false,
            }),
            OpDoc::Delete { key } => {
                kv::Op::Delete { keys: kv::Keys::One(key.0.into()), previous: false }
            }
            OpDoc::Get { key } => kv::Op::Select(kv::Select::new(kv::Keys::One(key.0.into()))),
            OpDoc::Txn(nested) if nested.fence.is_some() => {
                return Err(Failure::usage("only the outermost transaction can have a fence"));
            }
            OpDoc::Txn(nested) => branch(&nested, txn).map(|it| txn.nest(it))?,
        })
    };
    let then = doc.then.iter().map(&mut op).collect::<Result<_, _>>()?;
    let otherwise = doc.otherwise.iter().map(&mut op).collect::<Result<_, _>>()?;
    Ok(kv::Branch {
        compare: doc.compare.iter().map(compare).collect::<Result<_, _>>()?,
        then,
        otherwise,
    })
}

/// Takes the outcomes of one level, and adds the size of its reads to `bytes`.
fn results(
    doc: &TxnDoc,
    all: &mut impl Iterator<Item = kv::Outcome>,
    bytes: &mut usize,
) -> Option<(bool, Vec<OutcomeDoc>)> {
    let held = all.next()? == kv::Outcome::Branch(true);
    let outcome = |op: &OpDoc| {
        if let OpDoc::Txn(nested) = op {
            return results(nested, all, bytes)
                .map(|(held, outcomes)| OutcomeDoc::Txn { held, outcomes });
        }
        Some(match all.next()? {
            kv::Outcome::Put(previous) => {
                OutcomeDoc::Put { version: previous.map_or(0, |it| it.version) + 1 }
            }
            kv::Outcome::Deleted { count, .. } => OutcomeDoc::Deleted { existed: count > 0 },
            kv::Outcome::Select(read) => {
                let item = read.run().next().inspect(|it| *bytes += it.value.len());
                OutcomeDoc::Got(item.filter(|_| *bytes <= MAX_READ_BYTES).map(Into::into))
            }
            _ => return None,
        })
    };
    let ops = if held { &doc.then } else { &doc.otherwise };
    Some((held, ops.iter().map(outcome).collect::<Option<_>>()?))
}

/// Returns the revision, whether the outermost conditions held, and the outcomes.
pub(super) async fn execute(
    call: &Call,
    doc: &TxnDoc,
) -> Result<(u64, bool, Vec<OutcomeDoc>), Failure> {
    let mut txn = kv::Txn { fence: doc.fence.clone().map(Into::into), ..kv::Txn::default() };
    txn.root = branch(doc, &mut txn)?;
    let done = call.cluster.execute(kv::Command::Txn(txn)).await;
    let (done, mut bytes) = (done.map_err(|error| call.kv_failed(error))?, 0);
    let (revision, results) =
        (done.revision, results(doc, &mut done.outcomes.into_iter(), &mut bytes));
    let (held, outcomes) = results.ok_or_else(|| call.kv_failed(ClusterError::BadReply))?;
    if bytes > MAX_READ_BYTES {
        let message = format!(
            "the transaction ran at revision {revision}, but its reads exceed 2 MiB: use `reg range --revision`"
        );
        return Err(Failure::failed(message).with("revision", revision).with("held", held));
    }
    Ok((revision, held, outcomes))
}
