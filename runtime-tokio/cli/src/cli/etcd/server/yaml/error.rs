//! The reasons why a file cannot be read.

/// A problem and its line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub(in crate::cli) struct Error {
    /// The line, counted from 1.
    pub(in crate::cli) line: usize,
    /// What is wrong there.
    pub(in crate::cli) problem: Problem,
}

/// What is wrong with a line. Messages do not quote values, which may be passwords.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::cli) enum Problem {
    /// The file exceeds a limit.
    #[error("the file has more than {0} {1}: split or simplify it")]
    TooLarge(usize, &'static str),
    /// The file is not YAML.
    #[error("invalid YAML: {0}")]
    Invalid(String),
}

impl Error {
    pub(super) fn invalid(line: usize, why: impl Into<String>) -> Error {
        Error { line, problem: Problem::Invalid(why.into()) }
    }

    pub(super) fn too_large(line: usize, limit: usize, unit: &'static str) -> Error {
        Error { line, problem: Problem::TooLarge(limit, unit) }
    }
}
