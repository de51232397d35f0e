//! The setting `history`: how long the point-in-time history keeps its finer restore points.

use serde::{Deserialize, Serialize};

use crate::definition::replication_defaults::RETENTION_MS;
use crate::values::{Span, ValidationError};

/// The default and the minimum of `seconds`, in milliseconds. A restore relies on that minimum.
const SECONDS_MS: u64 = 300_000;
const DAY_MS: u64 = 24 * 3_600_000;

/// The tiers of the point-in-time history of an application's databases, files and volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "HistoryTiers"))]
#[serde(default, deny_unknown_fields, expecting = "a table, as in { seconds = \"1h\" }")]
#[non_exhaustive]
pub struct Tiers {
    /// The age up to which restore points are ten seconds apart: `5m`, which is the default, to `1d`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds: Option<Span>,
    /// The age up to which they are a minute apart; older ones are up to an hour apart. The default is
    /// `keep` for a database, and `1h` for a volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub minutes: Option<Span>,
}

impl Tiers {
    pub(crate) fn check(self, has_history: bool, has_volume: bool) -> Result<(), ValidationError> {
        if !has_history {
            let why = "`history` needs a `database`, `files` or a `volume` whose `keep` is not 0s: add one, or remove it";
            return Err(ValidationError(why.into()));
        }
        let seconds = self.seconds.unwrap_or(Span(SECONDS_MS));
        seconds.check("history.seconds", SECONDS_MS..=DAY_MS)?;
        // A volume's replica has all its points in memory, and reads a past state through every later one.
        let most_ms = if has_volume { 7 * DAY_MS } else { RETENTION_MS.1 };
        self.minutes.map_or(Ok(()), |it| it.check("history.minutes", seconds.0..=most_ms))
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::string::{String, ToString};

    use crate::definition::Definition;

    const DATABASE: &str = r#""database":{"main":{"path":"a"}}"#;
    const VOLUME: &str = r#""volume":{"a":{"path":"a"}}"#;

    fn read(data: &str, tiers: &str) -> Result<Definition, String> {
        let text = format!(r#"{{"name":"shop","run":["x"],{data},"history":{{{tiers}}}}}"#);
        let definition: Definition = serde_json::from_str(&text).map_err(|it| it.to_string())?;
        definition.check().map_err(|it| it.to_string()).map(|()| definition)
    }

    #[test]
    fn tiers_are_bounded_and_in_order() {
        for (data, tiers, why) in [
            (r#""size":1"#, "", "needs a `database`"),
            (r#""database":{"main":{"path":"a","keep":"0s"}}"#, "", "needs a `database`"),
            (DATABASE, r#""seconds":"4m""#, "history.seconds"),
            (DATABASE, r#""seconds":"25h""#, "history.seconds"),
            (DATABASE, r#""seconds":"2h","minutes":"1h""#, "history.minutes"),
            (VOLUME, r#""minutes":"8d""#, "history.minutes"),
            (DATABASE, r#""hours":"1d""#, "unknown field"),
        ] {
            let refusal = read(data, tiers).unwrap_err();
            assert!(refusal.contains(why), "{tiers}: {refusal}");
        }
        read(DATABASE, r#""minutes":"8d""#).unwrap();
        read(VOLUME, r#""seconds":"2h""#).unwrap();
    }

    #[test]
    fn tiers_need_no_restart() {
        let definition = read(DATABASE, r#""seconds":"1h""#).unwrap();
        assert!(definition.runs_like(&Definition { history: None, ..definition.clone() }));
    }
}
