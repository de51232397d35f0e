//! Lists and changes the variables of a stored project.

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_apps::stack::Stack;
use quorate_apps::stack::plan::Variable;
use quorate_apps::stack::plan::variables::ENVIRONMENT;

use crate::error::Error;
use crate::model::text;
use crate::project::Project;
use crate::templates::Templates;

/// A variable of a project.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "it has a password")]
#[non_exhaustive]
pub struct Stored<'a> {
    /// Its name.
    pub name: &'a str,
    /// The file that it came from, unless that was a command's environment.
    pub file: Option<&'a str>,
    /// Its value.
    pub value: &'a str,
}

impl Project {
    /// Returns the variables, or `None` if the project is from 0.3.0, which has stored only their results.
    #[must_use]
    pub fn variables(&self) -> Option<Vec<Stored<'_>>> {
        let files = self.templates.variables.files.iter();
        let all = files.flat_map(|(file, values)| {
            let file = Some(file.as_str()).filter(|it| *it != ENVIRONMENT);
            values.iter().map(move |(name, value)| Stored { name, file, value })
        });
        (!self.rules.checkout.is_empty()).then(|| all.collect())
    }

    /// Sets or removes a variable in `file`, or else wherever it is, and makes the settings and `stack` follow.
    ///
    /// # Errors
    ///
    /// Fails if only a deploy can make that change, or if the project needs a value.
    pub fn set_variable(
        &mut self,
        stack: &mut Stack,
        (name, file): (&str, Option<&str>),
        value: Option<&str>,
    ) -> Result<(), Error> {
        let templates = &mut self.templates;
        let before = templates.values();
        for file in templates.files_with(name, file, value.is_some())? {
            let values = templates.variables.files.entry(file).or_default();
            match value {
                Some(value) => values.insert(name.to_owned(), value.to_owned()),
                None => values.remove(name),
            };
        }

        let values = templates.values();
        let has_changed = values.get(name) != before.get(name);
        if has_changed && (templates.fixed.contains(name) || name.starts_with("COMPOSE_")) {
            return Err(Error::Setting(format!(
                "{name} may decide a mount, a port or a build, which only a deploy can check: change it in `.env`, \
                 or run `{name}=VALUE quorate deploy`, in the project's directory"
            )));
        }

        let is_sealed = templates.sealed.values().any(|it| it == name);
        let is_empty = templates.apply(&mut self.model)?.contains(name);
        if has_changed && !values.contains_key(name) && (is_empty || is_sealed) {
            return Err(Error::Setting(format!(
                "the project uses {name} without a default: give it another value, which may be empty"
            )));
        }
        for (place, variable) in &templates.sealed {
            self.sealed.insert(place.clone(), BASE64_STANDARD.encode(&values[variable]));
        }

        self.update_stack(stack, name, values.get(name).is_some_and(|it| !it.is_empty()));
        Ok(())
    }

    fn update_stack(&self, stack: &mut Stack, variable: &str, is_set: bool) {
        for (name, service) in &mut stack.services {
            let template = self.templates.settings.get(&format!("/services/{name}/image"));
            let image = text(&self.model["services"][name]["image"]);
            if template.is_some() && !quorate_apps::image::is_pin_of(&service.image, &image) {
                service.image = image;
            }
        }
        if let Some(plan) = &mut stack.plan {
            plan.variables.remove(variable);
            plan.variables.extend(is_set.then(|| (variable.to_owned(), Variable::Set)));
        }
    }
}

impl Templates {
    /// Returns the files in which a variable is to change.
    fn files_with(
        &self,
        name: &str,
        file: Option<&str>,
        is_set: bool,
    ) -> Result<Vec<String>, Error> {
        let known: BTreeSet<&String> =
            self.files.iter().chain(self.env_files.values().flatten()).collect();
        let file = file.map(|it| it.trim_start_matches("./"));
        if let Some(file) = file.filter(|file| known.iter().all(|it| it != file)) {
            let all: Vec<&str> =
                known.iter().map(|it| it.as_str()).filter(|it| !it.is_empty()).collect();
            return Err(Error::Setting(format!(
                "the project does not use a file `{file}`; its files are: {}",
                all.join(", ")
            )));
        }

        let is_substituted = file.is_some_and(|file| self.files.iter().any(|it| it == file));
        let is_meant =
            |it: &str| file.is_none_or(|file| it == file) || is_substituted && it == ENVIRONMENT;
        let having =
            self.variables.files.iter().filter(|(it, all)| is_meant(it) && all.contains_key(name));
        let (mut all, values): (Vec<String>, BTreeSet<&String>) =
            having.map(|(it, all)| (it.clone(), &all[name])).unzip();
        // Two services may each have a password of their own under one name.
        if file.is_none() && values.len() > 1 && all.iter().filter(|it| !it.is_empty()).count() > 1
        {
            return Err(Error::Setting(format!(
                "{name} has different values in several files: add `--file` with one of {}",
                all.join(", ")
            )));
        }

        if all.is_empty() && !is_set {
            return Err(Error::Setting(format!(
                "there is no variable {name}: see `quorate env list`"
            )));
        }
        let has_env_files =
            self.env_files.values().flatten().any(|it| !it.is_empty() && !self.files.contains(it));
        if all.is_empty() && file.is_none() && has_env_files && !self.substitutes(name) {
            let files: Vec<&str> =
                known.iter().map(|it| it.as_str()).filter(|it| !it.is_empty()).collect();
            return Err(Error::Setting(format!(
                "the Compose file does not use {name}, so only an `env_file` brings it to a service: add `--file` \
                 with one of {}",
                files.join(", ")
            )));
        }
        let usual = self.files.last().map_or(ENVIRONMENT, String::as_str);
        all.extend(file.or(all.is_empty().then_some(usual)).map(str::to_owned));
        Ok(all)
    }
}
