//! What a command needs of its own process: input, output, questions, and text for people.

pub mod definition;
pub mod input;
pub mod output;
pub mod prompt;
pub mod quoting;
pub mod table;
pub mod terminal;
pub mod text;
pub mod wording;
