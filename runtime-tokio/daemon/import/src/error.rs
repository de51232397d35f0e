//! The reasons for which a row is not imported.

use quorate_core::entry::MAX_KEY_BYTES;

use crate::encoding::NOT_UTF8;

/// What is wrong with a row.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RowError {
    #[error("{NOT_UTF8}")]
    NotUtf8,
    #[error("not a JSON object")]
    NotAnObject,
    /// The number of the row's first line, and the parser's error.
    #[error("not JSON: {}", locate(*.0, .1))]
    NotJson(u64, serde_json::Error),
    #[error(transparent)]
    Field(#[from] FieldError),
    #[error("the field `{0}` is neither text nor a number")]
    KeyType(String),
    #[error("the field `{0}` contains an incomplete Unicode character")]
    IncompleteCharacter(String),
    #[error("a key must be 1 to {MAX_KEY_BYTES} bytes long, but this one is {0}")]
    KeyLength(usize),
    #[error("the key `{0}` begins or ends with a space")]
    KeySpace(String),
    #[error(
        "a value in a file can be at most {max_mb} MB: use `quorate put KEY - < FILE` for larger \
         ones"
    )]
    ValueSize { max_mb: usize },
    #[error(
        "it looks like an exported line, but {0}; if this is not an export, `--key key` stores \
         each object whole"
    )]
    Export(#[from] ExportError),
    #[error(
        "it looks like an export that was converted to a table, which loses the types of its \
         values: import the JSON lines, or use `--value value` to store each value as text"
    )]
    ExportAsTable,
    #[error("it has {0} cells, but the header has {1}")]
    Cells(usize, usize),
    #[error("`{0}` is in a column without a name")]
    UnnamedColumn(String),
}

/// Why an object has no single field of a name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FieldError {
    #[error("it has no field `{0}`")]
    Missing(String),
    #[error("it has the field `{0}` more than once")]
    Repeated(String),
}

/// What is wrong with an exported line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExportError {
    #[error(transparent)]
    Field(#[from] FieldError),
    #[error("it has a field `{0}` and no field `{1}`")]
    OtherField(String, &'static str),
    #[error("its `key` is not a string")]
    Key,
    #[error("its `type` is none of register, counter and set")]
    Type,
    #[error("the `value` of a {0} must be {1}")]
    ValueOfType(&'static str, &'static str),
    #[error("its `value` is not a string, a whole number or a list of strings")]
    Value,
}

/// Returns the parser's message, with its position in the file. The row starts in line `first`.
fn locate(first: u64, error: &serde_json::Error) -> String {
    let line = error.line();
    let column = error.column();
    let why = error.to_string();
    let why = why.strip_suffix(&format!(" at line {line} column {column}")).unwrap_or(&why);
    match line {
        0 | 1 => format!("{why} at column {column}"),
        _ => format!("{why} in line {} at column {column}", first + line as u64 - 1),
    }
}
