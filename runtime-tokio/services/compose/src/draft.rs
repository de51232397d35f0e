//! A definition under construction. It is valid after every change.

use toml::Value;

use crate::budget::Budget;
use crate::error::{Located, Problem};
use crate::note::{Note, NoteKind, Notes};
use crate::yaml::Node;

/// A list that makes its line longer than this gets a line for each entry.
const MAX_LINE_BYTES: usize = 100;

/// Validates the text of a definition, and returns the reason if it is invalid.
pub type Validate<'a> = &'a dyn Fn(&str) -> Result<(), String>;

/// A converted service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Application {
    /// The application's name.
    pub name: String,
    /// The definition in TOML, with the notes as comments.
    pub text: String,
    /// Whether the text seems to contain a password.
    pub has_passwords: bool,
    /// The differences from the service.
    pub notes: Vec<Note>,
}

/// Why a service or one of its settings is left out.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(transparent)]
    Budget(Problem),
    /// The message of [`Validate`].
    #[error("{0}")]
    Invalid(String),
    #[error("it has neither `image` nor `build`")]
    NoImage,
    #[error("that service is not converted")]
    NotConverted,
    #[error("only a single instance can have replicated data")]
    SeveralInstances,
    #[error("only the data of `{0}` is replicated; add a `volume` to replicate this too")]
    NotLeader(String),
}

pub(crate) struct Draft<'a> {
    pub(crate) name: String,
    pub(crate) notes: Notes,
    pub(crate) has_passwords: bool,
    /// The size of the files in `env_file`, which each validation reads.
    pub(crate) env_file_bytes: usize,
    /// Dotted keys and their values, in the order of the file.
    settings: Vec<(String, Value)>,
    /// Settings that are written as comments.
    suggestions: Vec<String>,
    validate: Validate<'a>,
    budget: &'a Budget,
    /// The service's line in the Compose file.
    line: usize,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(
        name: &str,
        image: &str,
        notes: Notes,
        validate: Validate<'a>,
        budget: &'a Budget,
        line: usize,
    ) -> Result<Self, Refusal> {
        let mut draft = Draft {
            name: name.to_owned(),
            notes,
            has_passwords: false,
            env_file_bytes: 0,
            settings: vec![("name".to_owned(), name.into())],
            suggestions: Vec::new(),
            validate,
            budget,
            line,
        };
        draft.try_set("image", image).map(|()| draft)
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Value> {
        self.settings.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Returns whether it replicates any directory.
    pub(crate) fn has_data(&self) -> bool {
        self.settings.iter().any(|(key, _)| key == "files" || key.starts_with("volume."))
    }

    /// Fails once the conversion has done too much work. From then on, nothing can be set.
    pub(crate) fn check_budget(&self) -> Result<(), Located> {
        self.budget.check(self.line)
    }

    /// Sets `key`, unless the definition would become invalid.
    pub(crate) fn try_set(&mut self, key: &str, value: impl Into<Value>) -> Result<(), Refusal> {
        self.try_set_all(&[(key.to_owned(), value.into())])
    }

    /// Sets all of `changes`, or none if the definition would become invalid.
    pub(crate) fn try_set_all(&mut self, changes: &[(String, Value)]) -> Result<(), Refusal> {
        self.check_budget().map_err(|it| Refusal::Budget(it.1))?;
        let mut settings = self.settings.clone();
        for (key, value) in changes {
            match settings[..self.settings.len()].iter_mut().find(|(name, _)| name == key) {
                Some((_, old)) => old.clone_from(value),
                None => settings.push((key.clone(), value.clone())),
            }
        }
        let text = render(&settings);
        self.budget
            .spend(text.len() + self.env_file_bytes, self.line)
            .map_err(|it| Refusal::Budget(it.1))?;
        (self.validate)(&text).map_err(Refusal::Invalid)?;
        self.settings = settings;
        Ok(())
    }

    /// Appends to the list `key`, unless the definition would become invalid.
    pub(crate) fn try_extend(&mut self, key: &str, entries: Vec<String>) -> Result<(), Refusal> {
        self.check_budget().map_err(|it| Refusal::Budget(it.1))?;
        let mut list = self.get(key).and_then(Value::as_array).cloned().unwrap_or_default();
        list.extend(entries.into_iter().map(Value::from));
        self.try_set(key, list)
    }

    /// Sets `key`, or else reports that `origin` is left out.
    pub(crate) fn set(&mut self, key: &str, value: impl Into<Value>, origin: &Node) {
        if let Err(why) = self.try_set(key, value) {
            self.notes.left_out(origin, &why.to_string());
        }
    }

    /// Appends to the list `key`, or else reports that `origin` is left out.
    pub(crate) fn extend(&mut self, key: &str, entries: Vec<String>, origin: &Node) {
        if let Err(why) = self.try_extend(key, entries) {
            self.notes.left_out(origin, &why.to_string());
        }
    }

    pub(crate) fn note(&mut self, kind: NoteKind, message: impl AsRef<str>) {
        self.notes.add(kind, message);
    }

    pub(crate) fn suggest(&mut self, setting: &str, purpose: &str) {
        self.suggestions.push(format!("# {setting}  # {purpose}\n"));
    }

    /// `shared` are the notes about the whole Compose file.
    pub(crate) fn finish(self, shared: &[Note]) -> Result<Application, Located> {
        self.check_budget()?;
        let notes = self.notes.into_sorted(self.line)?;
        let mut text = "# Written by `quorate app import`.\n".to_owned();
        text.extend(notes.iter().chain(shared).map(|note| format!("# {note}\n")));
        text.push('\n');
        text.push_str(&render(&self.settings));
        if !self.suggestions.is_empty() {
            text.push('\n');
            text.extend(self.suggestions);
        }
        Ok(Application { name: self.name, text, has_passwords: self.has_passwords, notes })
    }
}

fn render(settings: &[(String, Value)]) -> String {
    let line = |(key, value): &(String, Value)| {
        let line = format!("{key} = {value}\n");
        match value.as_array() {
            Some(list) if line.len() > MAX_LINE_BYTES => {
                let entries: String = list.iter().map(|entry| format!("    {entry},\n")).collect();
                format!("{key} = [\n{entries}]\n")
            }
            _ => line,
        }
    };
    settings.iter().map(line).collect()
}
