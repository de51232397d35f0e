//! What a definition's [`stack`](crate::stack) means for the rest of it, and its checks.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::definition::{Definition, MAX_LISTED};
use crate::stack::{MAX_ENTRIES, MAX_PORTS, MAX_SERVICES, OUTPUT_NAME, VOLUME};
use crate::values::{Name, ValidationError};

impl Definition {
    /// Returns the container images that the application runs.
    pub fn images(&self) -> impl Iterator<Item = &String> {
        let services = self.stack.iter().flat_map(|it| it.services.values());
        self.image.iter().chain(services.map(|it| &it.image))
    }

    /// Returns whether a stack that was started from `earlier` can become this version by replacing
    /// services. Its lease, its volume and its watchdog stay as they are.
    #[must_use]
    pub fn continues_stack(&self, earlier: &Definition) -> bool {
        self.stack.is_some()
            && earlier.stack.is_some()
            && self.volume == earlier.volume
            && self.ttl == earlier.ttl
            && self.stop_within == earlier.stop_within
    }

    pub(crate) fn check_stack(&self) -> Result<(), ValidationError> {
        let Some(stack) = &self.stack else { return Ok(()) };
        let wrong = |why: String| Err(ValidationError(why));
        if let Some(key) = self.key_of_programs() {
            return wrong(format!("`{key}` does not apply to a `stack`: remove it"));
        }
        if self.volume.keys().map(Name::as_str).ne([VOLUME]) {
            return wrong(format!("a `stack` has exactly one volume, named `{VOLUME}`"));
        }
        if !(1..=MAX_SERVICES).contains(&stack.services.len()) {
            return wrong(format!("a stack must have 1 to {MAX_SERVICES} services"));
        }
        let ports: usize = stack.services.values().map(|it| it.ports.len()).sum();
        if ports > MAX_PORTS {
            return wrong(format!(
                "a stack can publish {MAX_PORTS} ports: use `network_mode: host`"
            ));
        }
        let lengths = stack.options.values().map(Vec::len);
        let planned = stack.plan.iter().flat_map(|it| [it.data.len(), it.databases.len()]);
        let lengths = lengths.chain([stack.data.len(), stack.local.len()]).chain(planned);
        if lengths.max() > Some(MAX_ENTRIES) || stack.options.len() > MAX_LISTED {
            return wrong(format!("a stack can have at most {MAX_ENTRIES} mounts"));
        }
        for (name, service) in &stack.services {
            check_service_name(name)?;
            crate::program::backend::check_image(&service.image).map_err(
                |ValidationError(why)| ValidationError(format!("the service `{name}`: {why}")),
            )?;
        }
        let listens = self.tcp.iter().map(|it| Some(it.listen));
        for listen in listens.chain(self.http.as_ref().map(|_| None)) {
            let service = stack.forwarded_service(listen).map_or("", String::as_str);
            stack.service(Some(service))?;
        }
        if self.job.keys().any(|name| name.as_str() == OUTPUT_NAME) {
            return wrong(format!("the name `{OUTPUT_NAME}` is reserved: rename that job"));
        }
        let release = Some(&self.release).filter(|it| !it.is_empty());
        for words in self.job.values().map(|job| &job.run).chain(release) {
            stack.service(Some(words.first().map_or("", String::as_str)))?;
        }
        Ok(())
    }

    /// Returns a key that is set, although the Compose file decides that for each service.
    fn key_of_programs(&self) -> Option<&'static str> {
        let used = [
            ("env", !self.env.is_empty()),
            ("secrets", self.program_secrets().next().is_some()),
            ("user", self.user.is_some()),
            ("hostname", self.hostname.is_some()),
            ("confine", self.confine.is_some()),
            ("limits", !self.limits.is_empty()),
            ("stop_signal", self.stop_signal.is_some()),
            ("health", !self.health.is_empty()),
            ("service", !self.service.is_empty()),
            ("files", !self.files.is_empty()),
            ("database", self.own_databases().next().is_some()),
            ("ready", self.http.is_none() && self.ready != crate::values::Ready::Started),
        ];
        used.into_iter().find(|(_, is_used)| *is_used).map(|(key, _)| key)
    }
}

/// A name must not begin with a hyphen, because it is an argument of commands.
fn check_service_name(name: &str) -> Result<(), ValidationError> {
    let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let begins_well = name.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_');
    if begins_well
        && name.bytes().all(is_letter)
        && name.len() <= crate::program::validation::MAX_NAME_BYTES
    {
        return Ok(());
    }
    Err(ValidationError(format!(
        "`{}` is not a valid name of a service: use up to {} letters, digits, `.`, `_` and `-`",
        name.escape_debug(),
        crate::program::validation::MAX_NAME_BYTES
    )))
}
