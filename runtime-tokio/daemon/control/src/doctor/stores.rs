//! The `stores` check, which summarizes the checks of all secondary stores in one line.

use super::{MAX_LISTED, listed};
use crate::protocol::CheckDoc;
use crate::stores::Visited;

/// Summarizes the checks of the secondary stores, if there are any. `untrusted` lists the stores
/// that `--trust-disk` skipped.
pub(super) fn summary(stores: &[Visited<Vec<CheckDoc>>], untrusted: &[String]) -> Option<CheckDoc> {
    let (mut failures, mut warnings) = (Vec::new(), Vec::new());
    for (name, checks) in stores {
        let checks = match checks {
            _ if untrusted.contains(name) => {
                failures.push(format!(
                    "{name} was not trusted, because other members have entries that this node \
                     has not received: wait for them or, if those members are permanently lost, \
                     run `quorate --store {name} doctor --trust-disk`"
                ));
                continue;
            }
            Err(why) => {
                failures.push(format!("cannot be opened on this node: {name}: {why}"));
                continue;
            }
            Ok(checks) => checks,
        };
        // Ignore `peers`: a secondary store connects shortly after the main store, whose own check
        // fails if no peer is connected.
        let fails = |check: &&CheckDoc| !check.ok && check.check != "peers";
        let describe = |check: &CheckDoc| format!("{name}: {}: {}", check.check, check.finding);
        let writes = checks.iter().find(|check| check.check == "writes");
        // Ignore `membership`: a node that is still joining a store is not a member yet, and the
        // `writes` check covers that.
        let others = checks.iter().filter(|check| check.check != "membership");
        // The member that `peers` reports as missing may be the cause of this worse problem.
        let removals = checks.iter().find(|check| check.check == "removals");
        let mut ranked = writes.into_iter().chain(removals).chain(others);
        if let Some(check) = ranked.clone().find(fails) {
            failures.push(describe(check));
        } else if let Some(check) = ranked.find(|check| check.warning || !check.ok) {
            warnings.push(describe(check));
        }
    }
    let details = |findings: &[String]| {
        let more = match findings.len().saturating_sub(MAX_LISTED) {
            0 => String::new(),
            more => format!("; and {more} more"),
        };
        let named = findings[..findings.len().min(MAX_LISTED)].join("; ");
        format!("{named}{more}. Details: quorate --store NAME doctor")
    };
    if !failures.is_empty() {
        Some(CheckDoc::fail("stores", details(&failures)))
    } else if !warnings.is_empty() {
        Some(CheckDoc::warn("stores", details(&warnings)))
    } else {
        let names = listed(stores.iter().map(|(name, _)| name));
        (!stores.is_empty())
            .then(|| CheckDoc::pass("stores", format!("every check passes in {names}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{Code, Failure};

    fn of(checks: Vec<CheckDoc>) -> CheckDoc {
        summary(&[("a".into(), Ok(vec![CheckDoc::pass("log", "")])), ("b".into(), Ok(checks))], &[])
            .unwrap()
    }

    #[test]
    fn the_worst_check_of_any_store_decides() {
        assert!(summary(&[], &[]).is_none());
        let passed = of(vec![]);
        assert!(passed.ok && !passed.warning);
        let joining = of(vec![
            CheckDoc::fail("membership", "not yet"),
            CheckDoc::fail("peers", "0 of 1"),
            CheckDoc::warn("writes", "waits"),
        ]);
        assert!(joining.ok && joining.warning && joining.finding.starts_with("b: writes: waits"));
        let forked = of(vec![CheckDoc::warn("writes", "waits"), CheckDoc::fail("forks", "one")]);
        assert!(!forked.ok && forked.finding.starts_with("b: forks: one"));
        let closed =
            summary(&[("c".into(), Err(Failure::new(Code::Storage, "damaged")))], &[]).unwrap();
        assert!(!closed.ok && closed.finding.contains("c: damaged"));
    }
}
