//! `quorate proof verify`. It uses neither a node nor a data directory.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args};
use quorate_control::date::now_ms;
use quorate_control::protocol::proof::SignatureDoc;
use quorate_control::protocol::{Blob, Failure, unhex};
use quorate_core::hash::Hash;
use quorate_proof::{
    Error, Item, MAX_PROOF_BYTES, Query, SignedRoot, Trust, Value, Verified, text, verify,
};
use serde_json::{Value as Json, json};

use crate::cli::input::{blob, duration, read};
use crate::cli::output::{Output, note};
use crate::cli::text::{line, utc};

/// Maximum length of an input file: enough for the text form of the largest proof.
const MAX_FILE_BYTES: u64 = 2 * MAX_PROOF_BYTES as u64;

#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("query").required(true)))]
pub(in crate::cli) struct Verify {
    /// The output of `proof get`, `proof list` or the HTTP API; `-` reads standard input
    file: PathBuf,
    /// The key that the proof must be about
    #[arg(long, group = "query")]
    key: Option<OsString>,
    /// The prefix that the proof must list completely
    #[arg(long, group = "query")]
    prefix: Option<OsString>,
    /// The store's full id, from `quorate proof root` on a node that you trust
    #[arg(long, value_name = "ID", value_parser = parse_id)]
    store_id: [u8; 32],
    /// A trusted signing key, from `quorate proof root` on its node (repeatable)
    #[arg(long, value_name = "KEY", value_parser = parse_id, required = true)]
    signer: Vec<[u8; 32]>,
    /// How many of the trusted keys must have signed
    #[arg(long, value_name = "N", default_value = "1")]
    threshold: usize,
    /// Count only signatures that are at most this old, such as 10m [default: any age]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    max_age: Option<Duration>,
    /// Require the state in this output of `proof root --json`, and count its signatures too
    /// (repeatable)
    #[arg(long, value_name = "FILE")]
    root: Vec<PathBuf>,
}

fn parse_id(digits: &str) -> Result<[u8; 32], Failure> {
    let id = unhex(digits).and_then(|bytes| bytes.try_into().ok());
    id.ok_or_else(|| {
        Failure::usage("expected 64 hexadecimal digits, as `quorate proof root` prints")
    })
}

pub(super) fn run(args: Verify, output: &mut Output) -> Result<(), Failure> {
    let query = match args.key {
        Some(key) => Query::Key(blob(key).0),
        None => Query::Prefix(blob(args.prefix.unwrap_or_default()).0),
    };
    let read_root = |file: &PathBuf| {
        SignedRoot::decode(&read_encoded(file, "signed_root")?).map_err(|why| refusal(file, why))
    };
    let roots = args.root.iter().map(read_root).collect::<Result<Vec<_>, _>>()?;
    let mut trust =
        Trust::new(args.store_id, &args.signer).with_threshold(args.threshold).with_roots(&roots);
    if let Some(max_age) = args.max_age {
        trust = trust.with_max_age(max_age.as_millis() as u64, now_ms());
    }
    let proof = read_encoded(&args.file, "proof")?;
    let verified = verify(&proof, &query, &trust).map_err(|why| refusal(&args.file, why))?;
    if output.is_json() {
        return output.raw(format!("{}\n", document(&verified)).as_bytes());
    }
    output.raw(verified.items.iter().map(item_line).collect::<String>().as_bytes())?;
    note(&conclusion(&query, &verified));
    Ok(())
}

/// Reads a file that has the text form itself, or a JSON document with the text form in `field`.
fn read_encoded(file: &Path, field: &str) -> Result<Vec<u8>, Failure> {
    let bytes = read(file, MAX_FILE_BYTES)?;
    let decoded = match serde_json::from_slice::<Json>(&bytes) {
        Ok(document) => text::decode(document[field].as_str().unwrap_or_default()),
        Err(_) => text::decode(&String::from_utf8_lossy(&bytes)),
    };
    decoded.map_err(|why| refusal(file, why))
}

fn refusal(file: &Path, why: Error) -> Failure {
    match why {
        Error::InvalidQuery | Error::InvalidThreshold => Failure::usage(why.to_string()),
        _ => Failure::refused(format!("{} is refused: {why}", file.display())),
    }
}

fn conclusion(query: &Query, verified: &Verified) -> String {
    let subject = line(&Blob::from(query.bytes()));
    let fact = match (query, verified.items.len()) {
        (Query::Key(_), 0) => format!("`{subject}` is absent"),
        (Query::Key(_), _) => format!("`{subject}` has this value"),
        _ => format!("the listing of `{subject}` is complete"),
    };
    let signatures = verified.signatures.iter().map(SignatureDoc::from);
    let signers: Vec<_> =
        signatures.map(|it| format!("{:.10} at {}", it.signing_key, utc(it.time_ms))).collect();
    format!("verified: {fact} in the state signed by {}", signers.join(", "))
}

fn item_line(Item { key, value }: &Item) -> String {
    let escaped = |bytes: &Vec<u8>| line(&Blob::from(&bytes[..]));
    let value = match value {
        Value::Register(bytes) => escaped(bytes),
        Value::Counter(total) => total.to_string(),
        Value::Set(members) => members.iter().map(escaped).collect::<Vec<_>>().join(", "),
        Value::Blob { hash, length, key } => {
            let kind = if key.is_some() { "encrypted blob" } else { "blob" };
            format!("({kind} of {length} bytes, BLAKE3 {})", Hash(*hash))
        }
        other => format!("{other:?}"),
    };
    format!("{}  {value}\n", escaped(key))
}

fn document(verified: &Verified) -> Json {
    let hex = |bytes: [u8; 32]| Hash(bytes).to_string();
    let item = |Item { key, value }: &Item| {
        let (kind, value) = match value {
            Value::Register(bytes) => ("register", json!(Blob(bytes.clone()))),
            Value::Counter(total) => ("counter", json!(total)),
            Value::Set(members) => {
                ("set", members.iter().map(|it| json!(Blob(it.clone()))).collect())
            }
            Value::Blob { hash, length, key } => {
                ("blob", json!({ "hash": hex(*hash), "length": length, "key": key.map(hex) }))
            }
            _ => ("unknown", Json::Null),
        };
        json!({ "key": Blob(key.clone()), "type": kind, "value": value })
    };
    json!({
        "store": hex(verified.root.store),
        "root": hex(verified.root.hash),
        "keys": verified.root.keys,
        "signatures": verified.signatures.iter().map(SignatureDoc::from).collect::<Vec<_>>(),
        "items": verified.items.iter().map(item).collect::<Vec<_>>(),
    })
}
