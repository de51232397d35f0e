//! etcd's flags, from the command line, `ETCD_*` variables or a YAML file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use quorate_control::protocol::Failure;
use quorate_units::ParseError;

use super::file::{self, Key, whole_number};
use super::names::{self, is_known, is_switch};
use crate::cli::input;

/// The flags that were given, apart from those with an empty value.
#[derive(Debug, Default)]
pub(super) struct Flags {
    values: BTreeMap<String, Given>,
    /// The settings that were given in vain, each with the reason. See [`Flags::check_dropped`].
    dropped: Vec<(String, Given, &'static str)>,
    /// The lines to log, such as one for each flag that is ignored.
    pub(super) notes: Vec<String>,
}

/// A value, and the flag, variable or key that has it.
#[derive(Debug)]
struct Given {
    value: String,
    origin: String,
}

fn boolean(name: &str, value: &str) -> Result<bool, Failure> {
    match &*value.to_ascii_lowercase() {
        // YAML 1.1, which etcd reads, has the longer words.
        "1" | "t" | "true" | "y" | "yes" | "on" => Ok(true),
        "0" | "f" | "false" | "n" | "no" | "off" => Ok(false),
        _ => Err(Failure::usage(format!("--{name} `{value}`: expected `true` or `false`"))),
    }
}

impl Flags {
    /// As in etcd, a file replaces the other flags and the variables.
    pub(super) fn read(
        args: &[OsString],
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Flags, Failure> {
        let mut flags = Flags::default();
        flags.add_variables(variables)?;
        flags.add_arguments(args)?;
        let path = flags.values.remove("config-file").map(|given| given.value);
        if let Some(path) = path.filter(|path| !path.is_empty()) {
            // This flag is not etcd's, and ignoring it would found an empty cluster.
            let snapshot = flags.values.remove_entry("initial-snapshot");
            for (name, given) in std::mem::take(&mut flags.values) {
                flags.ignore(name, given, "--config-file is given");
            }
            let text = input::read_text(Path::new(&path))?;
            let in_file = |why: Failure| Failure::usage(format!("{path}: {}", why.message));
            flags.add_keys(file::read(&text).map_err(in_file)?);
            flags.values.extend(snapshot.filter(|(_, file)| !file.value.is_empty()));
        }
        flags.values.retain(|_, given| !given.value.is_empty());
        flags.check()?;
        flags.check_dropped()?;
        Ok(flags)
    }

    /// Every setting that has no effect passes here.
    fn ignore(&mut self, name: String, given: Given, why: &'static str) {
        self.notes.push(format!("{} is ignored, because {why}", given.origin));
        self.dropped.push((name, given, why));
    }

    fn add_variables(
        &mut self,
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<(), Failure> {
        for (variable, value) in variables {
            let origin = variable.to_string_lossy().into_owned();
            let Some(name) = origin.strip_prefix("ETCD_") else { continue };
            let name = name.to_ascii_lowercase().replace('_', "-");
            // Kubernetes sets such variables for a service named etcd.
            if !names::is_setting(&name) {
                let value = value.to_string_lossy().into_owned();
                self.ignore(name, Given { value, origin }, "it is not a setting of etcd");
                continue;
            }
            let value = value.into_string();
            let value = value.map_err(|_| Failure::usage(format!("{origin} is not UTF-8")))?;
            self.set(name, Given { value, origin });
        }
        Ok(())
    }

    /// Sets a flag from a variable or a key, of which an empty one counts as absent.
    fn set(&mut self, name: String, given: Given) {
        if !given.value.is_empty()
            && let Some(earlier) = self.values.insert(name.clone(), given)
        {
            self.ignore(name, earlier, "the setting is given a second time");
        }
    }

    fn add_arguments(&mut self, args: &[OsString]) -> Result<(), Failure> {
        let texts: Option<Vec<&str>> = args.iter().map(|it| it.to_str()).collect();
        let mut args =
            texts.ok_or_else(|| Failure::usage("an argument is not UTF-8"))?.into_iter().peekable();
        while let Some(argument) = args.next() {
            let Some(flag) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'))
            else {
                return Err(Failure::usage(format!(
                    "`{argument}` is not a flag: write --FLAG=VALUE"
                )));
            };
            let (name, value) = flag.split_once('=').map_or((flag, None), |it| (it.0, Some(it.1)));
            let value = match (value, is_switch(name)) {
                _ if !is_known(name) => {
                    return Err(Failure::usage(format!(
                        "etcd has no flag --{name}: see `etcd --help`"
                    )));
                }
                (Some(value), _) => value,
                (None, Some(true)) => "true",
                (None, Some(false)) => {
                    args.next().ok_or_else(|| Failure::usage(format!("--{name} needs a value")))?
                }
                (None, None) => args.next_if(|next| !next.starts_with('-')).unwrap_or("true"),
            };
            if is_switch(name) == Some(true) {
                boolean(name, value)?;
            }
            let given = Given { value: value.to_owned(), origin: format!("--{name}") };
            // Repeating a flag is the usual way to override it.
            let earlier = self.values.insert(name.to_owned(), given);
            if let Some(variable) = earlier.filter(|it| !it.origin.starts_with('-')) {
                self.ignore(name.to_owned(), variable, "its flag is given too");
            }
        }
        Ok(())
    }

    fn add_keys(&mut self, keys: Vec<Key>) {
        for Key { name, value, origin, ignored } in keys {
            match ignored {
                Some(why) => self.ignore(name, Given { value, origin }, why),
                None => self.set(name, Given { value, origin }),
            }
        }
    }

    fn check(&mut self) -> Result<(), Failure> {
        for (name, Given { value, .. }) in &mut self.values {
            *value = normalized(name, value)?;
            match names::refusal(name) {
                Some((harmless, advice)) if value != harmless => {
                    return Err(Failure::usage(format!("--{name} is not supported: {advice}")));
                }
                None if !names::is_used(name) => {
                    self.notes.push(format!("--{name} has no meaning in Quorate, and is ignored"));
                }
                // An empty list would permit everything.
                _ if names::protective(name).is_some() && split(value).next().is_none() => {
                    return Err(Failure::usage(format!(
                        "--{name} has no entry: add one, or remove it"
                    )));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Fails if an ignored setting protects something, unless the same value is in effect anyway.
    fn check_dropped(&self) -> Result<(), Failure> {
        for (name, Given { value, origin }, why) in &self.dropped {
            let Some((flag, neutral)) = names::protective(name) else { continue };
            let value = normalized(flag, value).unwrap_or_else(|_| value.clone());
            let is_in_effect = self.values.get(flag).is_some_and(|it| it.value == value);
            if !value.is_empty() && value != neutral && !is_in_effect {
                return Err(Failure::usage(format!(
                    "{origin} protects the member, but would be ignored, because {why}: set \
                     `{flag}` in one place where it is read, or remove this"
                )));
            }
        }
        Ok(())
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        assert!(names::is_used(name), "--{name} is listed as used");
        self.values.get(name).map(|given| given.value.as_str())
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        self.text(name) == Some("true")
    }

    /// Returns the parts of a value between its commas.
    pub(super) fn list(&self, name: &str) -> impl Iterator<Item = &str> {
        split(self.text(name).unwrap_or_default())
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<i64>, Failure> {
        let parse = |text: &str| {
            let wrong = || Failure::usage(format!("--{name} `{text}`: expected a whole number"));
            whole_number(text).ok_or_else(wrong)
        };
        self.text(name).map(parse).transpose()
    }

    /// Like [`number`](Self::number), but also accepts a unit, which `parse` converts.
    pub(super) fn quantity(
        &self,
        name: &str,
        parse: fn(&str) -> Result<u64, ParseError>,
    ) -> Result<Option<i64>, Failure> {
        let Some(text) = self.text(name) else { return Ok(None) };
        if let Some(number) = whole_number(text) {
            return Ok(Some(number));
        }
        let amount = parse(text).map_err(|error| Failure::usage(format!("--{name}: {error}")))?;
        Ok(Some(i64::try_from(amount).unwrap_or(i64::MAX)))
    }
}

fn split(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|it| !it.is_empty())
}

/// Returns the value of a switch as `true` or `false`, and any other as it is.
fn normalized(name: &str, value: &str) -> Result<String, Failure> {
    match is_switch(name) {
        Some(true) => Ok(boolean(name, value)?.to_string()),
        _ => Ok(value.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use quorate_units::{parse_millis, parse_size};

    use super::*;

    #[test]
    fn a_quantity_is_a_number_or_has_a_unit() {
        let read = |name: &str, text: &str, parse| {
            let args = [format!("--{name}={text}").into()];
            Flags::read(&args, std::iter::empty())?.quantity(name, parse)
        };
        let quota = |text| read("quota-backend-bytes", text, parse_size);
        assert_eq!(quota("8GiB").unwrap(), Some(8 << 30));
        assert_eq!(quota("8_000").unwrap(), Some(8_000));
        assert_eq!(quota("0x1F").unwrap(), Some(31));
        assert_eq!(quota("010").unwrap(), Some(8));
        assert_eq!(quota("-1").unwrap(), Some(-1));
        assert!(quota("8 gigs").unwrap_err().message.contains("not a valid size"));
        assert_eq!(read("election-timeout", "5s", parse_millis).unwrap(), Some(5_000));
    }
}
