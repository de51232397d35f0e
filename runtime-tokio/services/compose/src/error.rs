//! The reasons why a file cannot be read or converted.

use std::io;
use std::path::{Path, PathBuf};

/// A file that cannot be read or converted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The file cannot be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file's contents are invalid.
    #[error("{}:{line}: {problem}", path.display())]
    Invalid {
        /// The file.
        path: PathBuf,
        /// The line, counted from 1.
        line: usize,
        /// What is wrong there.
        problem: Problem,
    },
}

/// What is wrong with a line. Messages do not quote values, which may be passwords.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Problem {
    /// The file has an unknown encoding.
    #[error("this is not UTF-8 text: save the file as UTF-8")]
    Encoding,
    /// The file exceeds a limit.
    #[error("the file has more than {0} {1}: split or simplify it")]
    TooLarge(usize, &'static str),
    /// The file is not YAML.
    #[error("invalid YAML: {0}")]
    Yaml(String),
    /// The file is not a Compose file.
    #[error("there are no `services`: name a Compose file, such as compose.yaml")]
    NoServices,
    /// A key's value has the wrong type or form.
    #[error("`{}` must be {expected}", key.escape_debug())]
    Expected {
        /// The key.
        key: String,
        /// What it accepts.
        expected: &'static str,
    },
    /// Two services would get the same application name.
    #[error("two services would be named `{0}`: rename one of them")]
    SameName(String),
    /// This service waits, directly or not, for one that depends on itself.
    #[error("`{}` can never start, because `depends_on` has a cycle: remove it", .0.escape_debug())]
    Cycle(String),
    /// A `${` is malformed.
    #[error("`${{` must begin `${{NAME}}` or `${{NAME:-default}}`: write `$$` for a literal `$`")]
    Substitution,
    /// A variable in `${NAME:?message}` has no value.
    #[error("the variable `{name}` is required: set it in the environment{}", detail(message))]
    Required {
        /// The variable.
        name: String,
        /// The file's own explanation.
        message: String,
    },
    /// The value of this variable in a dotenv file refers to one that is not set.
    #[error(
        "`{0}` refers to a variable that is not set: set that, or put the value in single quotes \
         if its `$` is literal"
    )]
    Unset(String),
    /// A line of a dotenv file is not an assignment.
    #[error("expected NAME=VALUE: put a value that has several lines in quotes")]
    Assignment,
    /// The quotes of this variable in a dotenv file do not enclose its value.
    #[error("the quotes of `{0}` do not enclose its value: close them, or write \\\" for a quote")]
    Quotes(String),
}

fn detail(message: &str) -> String {
    match message {
        "" => String::new(),
        _ => format!(" ({})", message.escape_debug()),
    }
}

/// A problem and its line, in a file that the caller knows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Located(pub(crate) usize, pub(crate) Problem);

impl From<quorate_yaml::Error> for Located {
    fn from(error: quorate_yaml::Error) -> Located {
        let problem = match error.problem {
            quorate_yaml::Problem::Encoding => Problem::Encoding,
            quorate_yaml::Problem::TooLarge(limit, unit) => Problem::TooLarge(limit, unit),
            quorate_yaml::Problem::Invalid(why) => Problem::Yaml(why),
        };
        Located(error.line, problem)
    }
}

impl Located {
    pub(crate) fn in_file(self, path: &Path) -> Error {
        Error::Invalid { path: path.to_owned(), line: self.0, problem: self.1 }
    }
}
