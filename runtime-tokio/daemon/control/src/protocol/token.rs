//! The permissions of an access token.

use std::borrow::Cow;
use std::fmt;
use std::ops::Not;
use std::str::FromStr;
use std::time::Duration;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::Blob;

/// The permissions of an access token, in the form in which they are stored. Unknown fields are
/// rejected: a newer field may restrict the token, so an older node must refuse the token rather
/// than ignore the field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenDoc {
    pub id: String,
    pub name: String,
    /// The prefix of the keys and lock names that the token is restricted to.
    pub prefix: Blob,
    pub read_only: bool,
    /// Whether the token may write values but not read them.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub write_only: bool,
    /// Whether the token has the rights of the owner. Only the node that created it accepts it.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub admin: bool,
    /// Set in a listing if this node refuses an admin token, because another node or key created it.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub invalid_here: bool,
    pub created_ms: u64,
    pub expires_ms: Option<u64>,
    pub rate: Option<Rate>,
}

impl JsonSchema for Rate {
    fn schema_name() -> Cow<'static, str> {
        "Rate".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "pattern": "^[1-9][0-9]{0,8}/[smh]$" })
    }
}

/// A rate limit in requests per second, minute or hour, written `100/s`, `100/m` or `100/h`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Rate {
    requests: u32,
    unit: char,
}

impl Rate {
    /// Returns the period of the rate limit: one second, minute or hour.
    pub fn period(self) -> Duration {
        Duration::from_secs(match self.unit {
            's' => 1,
            'm' => 60,
            _ => 3_600,
        })
    }

    /// Returns the average interval between requests at this rate.
    pub fn interval(self) -> Duration {
        self.period() / self.requests
    }
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Rate, String> {
        let read = || {
            let (requests, unit) = text.split_once('/')?;
            let requests = requests.parse().ok().filter(|requests| *requests > 0)?;
            let unit =
                ['s', 'm', 'h'].into_iter().find(|candidate| unit == candidate.to_string())?;
            Some(Rate { requests, unit })
        };
        read().ok_or_else(|| {
            format!(
                "`{text}` is not a valid rate: give a number of requests and a time unit, as in 100/s, 100/m or 100/h"
            )
        })
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.requests, self.unit)
    }
}

impl TryFrom<String> for Rate {
    type Error = String;

    fn try_from(text: String) -> Result<Rate, String> {
        text.parse()
    }
}

impl From<Rate> for String {
    fn from(rate: Rate) -> String {
        rate.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_a_number_and_a_time() {
        for (text, interval_ms) in [("100/s", 10), ("1/m", 60_000), ("3600/h", 1_000)] {
            let rate: Rate = text.parse().unwrap();
            assert_eq!(rate.interval(), Duration::from_millis(interval_ms));
            assert_eq!(rate.to_string(), text);
        }
        for bad in ["", "5", "0/s", "-1/s", "5/", "5/d", "5/sec", "1.5/s"] {
            assert!(bad.parse::<Rate>().is_err(), "{bad}");
        }
    }
}
