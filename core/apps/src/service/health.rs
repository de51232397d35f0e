//! The health of each service of a running program: the worst of the program's own health and of
//! the [named checks](crate::service::checks) that list the service.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;

use super::{Answers, State};
use crate::service::checks::Checks;
use crate::values::Name;

/// The results of a program's checks that have `services`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServiceChecks {
    /// At most [`MAX_CHECKS`](crate::service::checks::MAX_CHECKS), by name.
    checks: SortedMap<Name, ServiceCheck>,
}

#[derive(Clone, Debug)]
struct ServiceCheck {
    services: Vec<Name>,
    answers: Answers,
    state: State,
    /// Why the check began to fail. The first cause stays, because each change is a write to the
    /// registry.
    cause: Option<String>,
}

impl ServiceChecks {
    /// Returns the state of a program that has just started. A service gets no traffic until its
    /// checks have passed, except for those that only warn.
    #[must_use]
    pub fn new(all: &Checks) -> ServiceChecks {
        let mut checks = SortedMap::new();
        for (name, check) in all.iter().filter(|(_, check)| !check.services.is_empty()) {
            let (answers, state) = match check.failures {
                0 => (Answers::new(u32::MAX), State::Passing),
                failures => (Answers::none(failures), State::Critical),
            };
            let services = check.services.clone();
            checks.insert(name.clone(), ServiceCheck { services, answers, state, cause: None });
        }
        ServiceChecks { checks }
    }

    /// Records a result of the check `name`. `cause` is set if it failed.
    pub fn record(&mut self, name: &Name, cause: Option<&String>) {
        let Some(check) = self.checks.get_mut(name) else { return };
        check.state = check.answers.heard(cause.is_none());
        check.cause = cause.map(|cause| check.cause.take().unwrap_or_else(|| cause.clone()));
    }

    /// Returns the state of `service` and its cause, given those of the program.
    #[must_use]
    pub fn state(&self, service: &Name, program: State, why: &str) -> (State, String) {
        let worse = self
            .checks
            .iter()
            .filter(|(_, check)| check.state > program && check.services.contains(service));
        let Some((name, check)) = worse.max_by_key(|(_, check)| check.state) else {
            return (program, why.into());
        };
        let why = match &check.cause {
            Some(cause) => format!("the health check `{name}` fails: {cause}"),
            None => format!("the health check `{name}` has not passed yet"),
        };
        (check.state, why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_decides_the_state_of_its_services_only() {
        let text = r#"{"a":{"run":["x"],"failures":2,"services":["admin"]},
                       "b":{"run":["x"],"failures":0,"services":["web"]}}"#;
        let mut checks = ServiceChecks::new(&serde_json::from_str(text).unwrap());
        let name = |text: &str| text.parse::<Name>().unwrap();
        let states = |checks: &ServiceChecks| {
            ["admin", "web"].map(|it| checks.state(&name(it), State::Passing, "").0.as_str())
        };
        assert_eq!(states(&checks), ["critical", "passing"]);
        for (check, cause, expected) in [
            ("a", None, ["passing", "passing"]),
            ("a", Some("first"), ["warning", "passing"]),
            ("a", Some("second"), ["critical", "passing"]),
            ("b", Some("no"), ["critical", "warning"]),
        ] {
            checks.record(&name(check), cause.map(String::from).as_ref());
            assert_eq!(states(&checks), expected);
        }
        assert!(checks.state(&name("admin"), State::Warning, "own").1.ends_with("fails: first"));
        assert_eq!(checks.state(&name("web"), State::Critical, "own").1, "own");
        checks.record(&name("a"), None);
        assert_eq!(states(&checks), ["passing", "warning"]);
    }
}
