//! Join tokens, as they are stored and listed.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A join token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenDoc {
    pub id: String,
    pub role: JoinRole,
    pub created_ms: u64,
    pub expires_ms: u64,
}

/// The cluster role of the nodes that join with a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum JoinRole {
    Voter,
    #[default]
    Learner,
    /// They join the mesh only.
    None,
}

impl fmt::Display for JoinRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            JoinRole::Voter => "voter",
            JoinRole::Learner => "learner",
            JoinRole::None => "none",
        })
    }
}

impl FromStr for JoinRole {
    type Err = String;

    fn from_str(text: &str) -> Result<JoinRole, String> {
        let roles = [JoinRole::Voter, JoinRole::Learner, JoinRole::None];
        let role = roles.into_iter().find(|role| role.to_string() == text);
        role.ok_or_else(|| "the role must be `voter`, `learner` or `none`".to_owned())
    }
}
