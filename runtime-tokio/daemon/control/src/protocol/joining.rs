//! Requests and replies about join tokens and unattended joining.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::properties::{Properties, read, store_write};
use super::tagged::tagged;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum JoinTokenRequest {
    Create {
        lifetime_ms: u64,
        role: JoinRole,
    },
    List,
    /// Takes the token's id, or the token itself.
    Revoke {
        id: String,
    },
}

impl JoinTokenRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn properties(&self) -> Properties<'_> {
        match self {
            Self::List => read(),
            // As for an access token, the handler audits it with its id.
            Self::Create { .. } => store_write(),
            Self::Revoke { id } => {
                // The caller may have given the whole token.
                store_write().audited("revoke join token", if id.len() <= 8 { id } else { "" })
            }
        }
    }
}

tagged! { "answer", JsonSchema
    #[non_exhaustive]
    pub enum JoinTokenAnswer {
        /// The token itself is shown only here.
        Created {
            id: String,
            token: String,
            role: JoinRole,
            expires_ms: u64,
        },
        Listed(JoinTokenDoc),
        Revoked {
            id: String,
        },
    }
}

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
