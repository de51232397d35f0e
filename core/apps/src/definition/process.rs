//! A program's stop signal and resource limits, as written in a definition.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use quorate_units::parse_size;
use serde::{Deserialize, Serialize};

use crate::values::{ValidationError, as_text};

/// The commands of a custom backend, each with its arguments.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "a table with the commands `start`, `stop` and `status`")]
#[non_exhaustive]
pub struct Commands {
    /// Starts the workload, and exits.
    pub start: Vec<String>,
    /// Stops the workload.
    pub stop: Vec<String>,
    /// Exits with 0 if the workload is running.
    pub status: Vec<String>,
    /// Stops the workload at once. If it is empty, `stop` is used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kill: Vec<String>,
}

/// Minimum memory limit in bytes. Docker refuses less.
const MIN_MEMORY_BYTES: u64 = 6 << 20;
/// Maximum memory limit in bytes, so that it fits the signed integers of container engines.
const MAX_MEMORY_BYTES: u64 = 1 << 50;
/// Maximum CPU limit, in percent of one core.
const MAX_CPU_PERCENT: u32 = 102_400;

const SIGNALS: [&str; 7] =
    ["SIGTERM", "SIGINT", "SIGQUIT", "SIGHUP", "SIGUSR1", "SIGUSR2", "SIGWINCH"];
const MEMORY_UNITS: [(&str, u64); 3] = [("T", 1 << 40), ("G", 1 << 30), ("M", 1 << 20)];

as_text! { StopSignal Memory Cpu }

/// The signal that asks a program to stop, written as in `SIGINT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StopSignal(usize);

impl fmt::Display for StopSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(SIGNALS[self.0])
    }
}

impl FromStr for StopSignal {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<StopSignal, ValidationError> {
        SIGNALS.iter().position(|name| *name == text).map(StopSignal).ok_or_else(|| {
            let (text, all) = (text.escape_debug(), SIGNALS.join(", "));
            ValidationError(format!("`{text}` is not a valid stop signal: use one of {all}"))
        })
    }
}

/// An amount of memory, such as `512M`, `512MB` or `1.5GiB`. It is rounded up to whole MiB and
/// stored with `M`, `G` or `T`, because released versions read nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Memory(u64);

impl Memory {
    /// Returns the amount in bytes.
    #[must_use]
    pub fn bytes(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whole = MEMORY_UNITS.iter().find(|(_, bytes)| self.0.is_multiple_of(*bytes));
        let (unit, bytes) = whole.unwrap_or(&MEMORY_UNITS[2]);
        write!(f, "{}{unit}", self.0 / bytes)
    }
}

impl FromStr for Memory {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Memory, ValidationError> {
        let bytes = parse_size(text).map_err(|error| ValidationError(error.to_string()))?;
        let bytes = bytes.next_multiple_of(1 << 20);
        if (MIN_MEMORY_BYTES..=MAX_MEMORY_BYTES).contains(&bytes) {
            return Ok(Memory(bytes));
        }
        Err(ValidationError(format!(
            "`{}` is not a valid memory limit: it looks like `512M` or `1.5GiB`, from {} to {}",
            text.escape_debug(),
            Memory(MIN_MEMORY_BYTES),
            Memory(MAX_MEMORY_BYTES)
        )))
    }
}

/// A share of CPU time, written in percent of one core: `50%`, or `200%` for two cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Cpu(u32);

impl Cpu {
    /// Returns the share in percent of one core.
    #[must_use]
    pub fn percent(self) -> u64 {
        self.0.into()
    }
}

impl fmt::Display for Cpu {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", self.0)
    }
}

impl FromStr for Cpu {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Cpu, ValidationError> {
        let percent = text.strip_suffix('%').and_then(|number| number.parse().ok());
        percent.filter(|it| (1..=MAX_CPU_PERCENT).contains(it)).map(Cpu).ok_or_else(|| {
            ValidationError(format!(
                "`{}` is not a valid CPU limit: it looks like `50%`, or `200%` for two cores",
                text.escape_debug()
            ))
        })
    }
}

/// The resources that all processes of one instance may use together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields, expecting = "a table, as in { memory = \"512M\" }")]
pub struct Limits {
    /// Above this amount, the kernel kills the program.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Memory>,
    /// Above this share, the kernel throttles the program.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu: Option<Cpu>,
}

impl Limits {
    /// Returns whether nothing is limited.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Limits::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_stored_in_the_form_that_released_versions_read() {
        for (text, stored) in [
            ("512M", "512M"),
            ("2048MiB", "2G"),
            ("1.5GiB", "1536M"),
            ("512MB", "489M"),
            ("1024T", "1024T"),
        ] {
            let memory: Memory = text.parse().unwrap();
            assert_eq!(memory.to_string(), stored);
            assert_eq!(stored.parse(), Ok(memory));
        }
    }
}
