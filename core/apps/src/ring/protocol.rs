//! The line-based text protocol between a node and a ring's program.
//!
//! ```text
//! own 17 4242 at s3://shop/17      node: the partition, its fencing token and its latest note
//! release 17                       node: release the partition for another node
//!
//! released 17 at s3://shop/17      program: released, with a note for the next owner
//! note 17 at s3://shop/17          program: a note for the next owner, in case of a crash
//! address 10.0.0.7:8080            program: its address, for clients that look up an owner
//! ```

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;
use core::str::FromStr;

use super::{MAX_PARTITIONS, Partition};
use crate::values::ValidationError;

/// Maximum length of a partition's note, in bytes.
pub const MAX_WORD_BYTES: usize = 4_096;
/// Maximum length of a program's address, in bytes.
const MAX_ADDRESS_BYTES: usize = 256;

/// A message from a node to its ring program.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ToProgram {
    /// The program now owns a partition.
    Own {
        /// The partition that the program owns.
        partition: Partition,
        /// The fencing token, which is greater than that of any earlier owner.
        token: u64,
        /// The partition's latest note.
        word: String,
    },
    /// The program must release this partition and confirm that it has.
    Release(Partition),
}

impl fmt::Display for ToProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ToProgram::Own { partition, token, word } if word.is_empty() => {
                write!(f, "own {partition} {token}")
            }
            ToProgram::Own { partition, token, word } => {
                write!(f, "own {partition} {token} {word}")
            }
            ToProgram::Release(partition) => write!(f, "release {partition}"),
        }
    }
}

/// A message from a ring program to its node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum FromProgram {
    /// The program has released a partition.
    Released {
        /// The partition that was released.
        partition: Partition,
        /// A note for the next owner. `None` retains the previous note.
        word: Option<String>,
    },
    /// The program retains a partition and saves a note for the next owner, in case it crashes.
    Note {
        /// The partition to which the note belongs.
        partition: Partition,
        /// The text of the note.
        word: String,
    },
    /// The address at which clients reach the program.
    Address(String),
}

impl FromStr for FromProgram {
    type Err = ValidationError;

    fn from_str(line: &str) -> Result<FromProgram, ValidationError> {
        let (verb, rest) = line.trim().split_once(' ').unwrap_or((line.trim(), ""));
        let (first, note) = rest.trim_start().split_once(' ').unwrap_or((rest.trim_start(), ""));
        let note = note.trim_start();
        if note.len() > MAX_WORD_BYTES {
            return Err(ValidationError(format!(
                "a partition's note can have at most {MAX_WORD_BYTES} bytes: store the data \
                 elsewhere and put its location in the note"
            )));
        }
        let partition =
            first.parse::<Partition>().ok().filter(|it| u32::from(*it) < MAX_PARTITIONS);
        match (verb, partition) {
            ("released", Some(partition)) => {
                let note = Some(note).filter(|note| !note.is_empty()).map(ToString::to_string);
                Ok(FromProgram::Released { partition, word: note })
            }
            ("note", Some(partition)) => Ok(FromProgram::Note { partition, word: note.into() }),
            ("address", _) if !first.is_empty() && rest.len() <= MAX_ADDRESS_BYTES => {
                Ok(FromProgram::Address(rest.trim().into()))
            }
            _ => {
                let excerpt: String = line.chars().take(80).collect();
                Err(ValidationError(format!(
                    "`{}` is not a valid message: expected `released PARTITION [TEXT]`, `note \
                     PARTITION TEXT` or `address HOST:PORT`",
                    excerpt.escape_debug()
                )))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_as_people_write_them() {
        let released =
            |note: Option<&str>| FromProgram::Released { partition: 7, word: note.map(Into::into) };
        for (line, expected) in [
            ("released 7", released(None)),
            ("released 7 \r", released(None)),
            (" released  7  at  /a b", released(Some("at  /a b"))),
            ("note 7 half", FromProgram::Note { partition: 7, word: "half".into() }),
            ("note 7", FromProgram::Note { partition: 7, word: String::new() }),
            ("address 10.0.0.7:80", FromProgram::Address("10.0.0.7:80".into())),
        ] {
            assert_eq!(line.parse(), Ok(expected), "{line}");
        }
        let long = format!("note 7 {}", "x".repeat(MAX_WORD_BYTES + 1));
        for bad in ["", "release 7", "released", "released x", "released 1024", "address", &long] {
            assert!(bad.parse::<FromProgram>().is_err(), "{bad}");
        }
    }

    #[test]
    fn the_note_is_sent_with_the_partition() {
        let own = |note: &str| ToProgram::Own { partition: 7, token: 42, word: note.into() };
        assert_eq!(own("").to_string(), "own 7 42");
        assert_eq!(own("at /a").to_string(), "own 7 42 at /a");
        assert_eq!(ToProgram::Release(7).to_string(), "release 7");
    }
}
