//! `quorate reg txn`

use std::ffi::OsString;
use std::io::{self, Write};

use quorate_core::registry;

use super::options::FenceArg;
use super::replies::key_metadata;
use super::{nested, syntax};
use crate::client::text::line;
use crate::cluster::external::NO_NESTING;
use crate::cluster::{Call, unexpected_reply};
use crate::declaration::prelude::*;
use crate::operations::cluster::RequestTimeout;
use crate::protocol::cluster::{OpDoc, OutcomeDoc, TxnDoc};
use crate::protocol::properties::{KeyChange, Resources};

pub(super) const DECLARATION: Declaration =
    declare::<Txn>().commands(&[runs::<Arguments>("reg txn", EXAMPLES)]);

const EXAMPLES: &[&str] = &[
    "quorate reg txn --if 'absent job' --then 'put job mine' --else 'get job'",
    r#"quorate reg txn --if 'exists job' --then "if 'absent log' then 'put log new'""#,
];

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Txn(pub TxnDoc);

impl Operation for Txn {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "txn";
    type Reply = TxnResultDoc;

    fn properties(&self) -> Properties<'_> {
        let changes = self.0.ops().filter_map(|op| match op {
            OpDoc::Put { key, .. } => Some((key, KeyChange::Set)),
            OpDoc::Delete { key } => Some((key, KeyChange::Clear)),
            OpDoc::Get { .. } | OpDoc::Txn(_) => None,
        });
        let properties = Properties { registry_changes: changes.collect(), ..change() }
            .pipelined()
            .audited_if_reserved()
            .naming(resources(&self.0));

        match self.0.is_nested() {
            true => properties.on_own_registry(NO_NESTING),
            false => properties.on_any_registry(),
        }
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<TxnResultDoc>,
    ) -> Result<(), Failure> {
        let call = Call::new(context).fenced(self.0.fence.as_ref());
        if self.0.is_nested() {
            let (revision, held, outcomes) = nested::execute(&call, &self.0).await?;
            return replies.send(TxnResultDoc { revision, held, outcomes }).await;
        }

        let TxnDoc { compare, then, otherwise, fence } = self.0;
        let txn = registry::Command::Txn {
            compare: compare.into_iter().map(Into::into).collect(),
            then: then.into_iter().map(Into::into).collect(),
            otherwise: otherwise.into_iter().map(Into::into).collect(),
            fence: fence.map(Into::into),
        };
        let registry::Reply::Txn { revision, held, outcomes } = call.change(txn).await? else {
            return Err(unexpected_reply());
        };

        let outcomes = outcomes.into_iter().map(Into::into).collect();
        replies.send(TxnResultDoc { revision, held, outcomes }).await
    }
}

fn resources(txn: &TxnDoc) -> Resources<'_> {
    let keys = txn.conditions().map(|compare| &compare.key).collect();
    let mut named = Resources { keys, fence: txn.fence.as_ref(), ..Resources::default() };
    for step in txn.ops() {
        match step {
            OpDoc::Txn(_) => {}
            OpDoc::Delete { key } | OpDoc::Get { key } => named.keys.push(key),
            OpDoc::Put { key, lease, .. } => {
                named.keys.push(key);
                named.leases.extend(lease);
            }
        }
    }
    named
}

/// Whether the conditions of a transaction held, and the outcomes of the steps that ran.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TxnResult")]
pub struct TxnResultDoc {
    revision: u64,
    held: bool,
    outcomes: Vec<OutcomeDoc>,
}

impl Document for TxnResultDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "txn");
}

impl Show for TxnResultDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let verdict = if self.held { "succeeded" } else { "conditions failed" };
        writeln!(out, "{verdict}, revision {}", self.revision)?;
        self.outcomes.iter().try_for_each(|of| outcome(out, of, 1))
    }

    fn judge(&self, out: &mut Output) {
        out.set_txn_result(self.held);
    }
}

fn outcome(out: &mut impl Write, result: &OutcomeDoc, depth: usize) -> io::Result<()> {
    write!(out, "{}", "  ".repeat(depth - 1))?;
    match result {
        OutcomeDoc::Txn { held, outcomes } => {
            writeln!(out, "  {}", if *held { "succeeded" } else { "conditions failed" })?;
            outcomes.iter().try_for_each(|nested| outcome(out, nested, depth + 1))
        }
        OutcomeDoc::Put { version } => writeln!(out, "  put, version {version}"),
        OutcomeDoc::Deleted { existed: true } => writeln!(out, "  deleted"),
        OutcomeDoc::Deleted { existed: false } => writeln!(out, "  delete: key not found"),
        OutcomeDoc::Got(None) => writeln!(out, "  get: key not found"),
        OutcomeDoc::Got(Some(item)) => {
            writeln!(
                out,
                "  got `{}` = `{}`, {}",
                line(&item.key),
                line(&item.value),
                key_metadata(item)
            )
        }
    }
}

/// Run an atomic transaction: one list of steps if all conditions hold, another if not
#[derive(Debug, Args)]
#[command(after_help = syntax::TXN_HELP)]
struct Arguments {
    /// A condition (repeatable)
    #[arg(long = "if", value_name = "CONDITION")]
    compare: Vec<OsString>,
    /// A step to run if all conditions hold (repeatable)
    #[arg(long, value_name = "STEP")]
    then: Vec<OsString>,
    /// A step to run if any condition fails (repeatable)
    #[arg(long = "else", value_name = "STEP")]
    otherwise: Vec<OsString>,
    #[command(flatten)]
    fence: FenceArg,
    #[command(flatten)]
    limit: RequestTimeout,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let Arguments { compare, then, otherwise, fence, limit } = self;
        let steps =
            |steps: Vec<OsString>| steps.into_iter().map(syntax::step).collect::<Result<_, _>>();
        let txn = TxnDoc {
            compare: compare.into_iter().map(syntax::condition).collect::<Result<_, _>>()?,
            then: steps(then)?,
            otherwise: steps(otherwise)?,
            fence: fence.into(),
        };
        client.ask(Request::within(limit.timeout, Txn(txn))).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_and_lease_of_a_transaction_is_checked() {
        let txn = r#"{"compare": [{"key": "a", "subject": {"version": 1}, "relation": "="}],
            "then": [{"put": {"key": "b", "value": "", "lease": 7}}, {"get": {"key": "c"}}],
            "otherwise": [{"delete": {"key": "d"}}, {"put": {"key": "e", "value": ""}}],
            "fence": {"name": "f", "token": 1}}"#;
        let txn = Txn(serde_json::from_str(txn).unwrap());
        let named = txn.properties().resources.unwrap();

        let names = named.keys.into_iter().chain(named.fence.map(|fence| &fence.name));
        let names: Vec<u8> = names.flat_map(|name| name.0.clone()).collect();
        assert_eq!((&names[..], Vec::from_iter(named.leases)), (&b"abcdef"[..], vec![7]));
    }
}
