//! What the operations on [aliases](crate::names) share.

use std::io::{self, Write};

use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::rollout::keys::{npub, parse_public};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::output::{Output, Show};
use crate::nodes::resolve;
use crate::protocol::{Document, Failure, Tags};

/// A node or a maintainer, with its alias.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AssignedAlias")]
pub struct NameDoc {
    pub who: String,
    pub name: String,
}

impl Document for NameDoc {
    const TAGS: Tags<'static> = Tags::reply("name");
}

impl Show for NameDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}  {}", self.who, self.name)
    }
}

/// Returns the node id or the `npub` under which the alias of `who` is stored.
pub(super) async fn resolve_subject(node: &Node, who: &str) -> Result<String, Failure> {
    if who.starts_with("npub") {
        let key = parse_public(who).map_err(|error| Failure::usage(error.to_string()))?;
        return Ok(npub(&key));
    }
    resolve(node, who).await.map(|id| id.to_string())
}
