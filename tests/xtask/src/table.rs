//! Every suite, with its tier and its job.

use crate::context::{Context, Input};
use crate::error::{Error, Result};
use crate::suites::{audit, clients, deployment, e2e, install, lint, platforms, rust, seeds};
use Job::{Static, Tests, Timing};
use Tier::{Ci, Manual, Nightly};

/// A suite's usage lists `BINARY` if it takes `--binary`, and then its arguments.
#[rustfmt::skip]
pub(crate) const SUITES: &[Suite] = &[
    suite("format",         Ci,      Tests,  lint::format,           ""),
    suite("lint",           Ci,      Static, lint::scripts,          ""),
    suite("clippy",         Ci,      Static, lint::clippy,           ""),
    suite("git-install",    Ci,      Static, install::from_git,      ""),
    suite("xtask",          Ci,      Static, rust::xtask,            ""),
    suite("unit",           Nightly, Tests,  rust::unit,             "[FILTER...]"),
    suite("runtime",        Ci,      Tests,  rust::runtime,          "[FILTER...]"),
    suite("front-ends",     Nightly, Tests,  rust::front_ends,       "[FILTER...]"),
    suite("planted",        Nightly, Tests,  rust::planted,          "[FILTER...]"),
    suite("processes",      Ci,      Tests,  rust::processes,        "[FILTER...]"),
    suite("console-types",  Ci,      Tests,  lint::console_types,    "BINARY"),
    suite("guides",         Nightly, Tests,  e2e::guides,            "BINARY [PAGE...]"),
    suite("simulator",      Nightly, Tests,  rust::simulator,        "[FILTER...]"),
    suite("backup",         Nightly, Tests,  e2e::backup,            "BINARY"),
    suite("sqlite",         Nightly, Tests,  rust::sqlite,           "[FIRST..END]"),
    suite("operator",       Nightly, Tests,  rust::operator,         "[--release] [COMMAND...]"),
    suite("large-mesh",     Nightly, Tests,  rust::large_mesh,       ""),
    suite("key-protection", Nightly, Tests,  rust::key_protection,   ""),
    suite("relays",         Nightly, Tests,  rust::relays,           "BINARY [FILTER...]"),
    suite("api",            Nightly, Tests,  e2e::api,               "BINARY [EXAMPLES]"),
    suite("mount",          Nightly, Tests,  e2e::mount,             "BINARY [TEST...]"),
    suite("platforms",      Nightly, Static, platforms::check,       "[PLATFORM...]"),
    suite("no-std",         Nightly, Static, platforms::no_std,      ""),
    suite("deny",           Nightly, Static, audit::deny,            "[CHECK...]"),
    suite("installed",      Nightly, Static, install::and_run,       ""),
    suite("clients",        Nightly, Timing, clients::packages,      "BINARY"),
    suite("access",         Nightly, Timing, e2e::access,            "BINARY [--update]"),
    suite("isolation",      Nightly, Timing, e2e::isolation,         "BINARY [--engine podman]"),
    suite("promises",       Nightly, Timing, e2e::promises,          "BINARY [-k PATTERN]"),
    suite("console",        Nightly, Timing, e2e::console,           "BINARY [NAME...]"),
    suite("ingress",        Nightly, Timing, e2e::ingress,           "BINARY [NAME...]"),
    suite("web",            Nightly, Timing, e2e::web,               "BINARY [NAME...]"),
    suite("tutorial",       Nightly, Timing, e2e::tutorial,          "BINARY [binary | compose]"),
    suite("damage",         Nightly, Timing, e2e::damage,            "BINARY [OPTION...]"),
    suite("programs",       Nightly, Timing, e2e::programs,          "BINARY [OPTION...]"),
    suite("volumes",        Nightly, Timing, e2e::volumes,           "BINARY [-k PATTERN]"),
    suite("deploys",        Nightly, Timing, e2e::deploys,           "BINARY [OPTION...]"),
    suite("stacks",         Nightly, Timing, e2e::stacks,            "BINARY [OPTION...]"),
    suite("servers",        Nightly, Timing, e2e::servers,           "BINARY [-k PATTERN]"),
    suite("conditions",     Nightly, Timing, rust::conditions,       "[CONDITION...]"),
    suite("etcd",           Nightly, Timing, e2e::etcd,              "BINARY [TEST...]"),
    suite("traces",         Nightly, Timing, e2e::traces,            "BINARY [EARLIER_BINARY...]"),
    suite("dns",            Nightly, Timing, e2e::dns,               "BINARY [CHECK...]"),
    suite("notify",         Nightly, Timing, e2e::notify,            "BINARY [CHECK...]"),
    suite("comeback",       Nightly, Timing, e2e::comeback,          "BINARY [CHECK...]"),
    suite("backup-setting", Nightly, Timing, e2e::backup_setting,    "BINARY [CHECK...]"),
    suite("etcd-all",       Nightly, Timing, e2e::etcd_all,          "BINARY"),
    suite("mobile",         Nightly, Timing, clients::mobile,        "BINARY [TEST...]"),
    suite("deployment",     Nightly, Timing, deployment::operators,  ""),
    suite("packaging",      Nightly, Timing, deployment::packaging,  "BINARY [--previous OLD] [CHECK...]"),
    suite("kubernetes",     Nightly, Timing, deployment::kubernetes, "BINARY [--previous OLD]"),
    suite("coverage",       Nightly, Timing, audit::coverage,        ""),
    suite("fuzz",           Nightly, Timing, rust::fuzz,             "[SECONDS [TARGET...]]"),
    suite("seeds",          Nightly, Timing, seeds::campaign,        "BINARY [OPTION...]"),
    suite("compare-etcd",   Manual,  Timing, e2e::compare_etcd,      "BINARY [ARGUMENT...]"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    /// Runs in CI, and nightly.
    Ci,
    Nightly,
    /// Runs only by name.
    Manual,
}

/// How a suite shares the processor. Each is also a job of the CI workflow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// Mostly compiles, so it runs beside `Tests`, at the lowest priority.
    Static,
    Tests,
    /// Runs last and alone, because its leases and timeouts need an idle processor.
    Timing,
}

impl Job {
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

pub(crate) struct Suite {
    pub(crate) name: &'static str,
    pub(crate) tier: Tier,
    pub(crate) job: Job,
    pub(crate) run: Body,
    usage: &'static str,
}

type Body = fn(&Context) -> Result;

const fn suite(name: &'static str, tier: Tier, job: Job, run: Body, usage: &'static str) -> Suite {
    Suite { name, tier, job, run, usage }
}

impl Suite {
    /// Refuses input that the suite would ignore.
    pub(crate) fn accepts(&self, input: &Input) -> Result {
        if input.binary.is_some() && !self.usage.starts_with("BINARY") {
            return Err(Error::Usage(format!("{} does not take --binary", self.name)));
        }
        if !input.args.is_empty() && !self.usage.contains('[') {
            return Err(Error::Usage(format!("{} takes no arguments", self.name)));
        }
        Ok(())
    }
}

pub(crate) fn find(name: &str) -> Result<&'static Suite> {
    let unknown = || Error::Usage(format!("there is no suite `{name}`: see `cargo xtask list`"));
    SUITES.iter().find(|suite| suite.name == name).ok_or_else(unknown)
}

pub(crate) fn print() {
    println!("{:16}{:9}{:8}options", "suite", "tier", "job");
    for Suite { name, tier, job, usage, .. } in SUITES {
        let tier = format!("{tier:?}").to_lowercase();
        let usage = usage.replacen('[', "-- [", 1);
        let usage = usage
            .strip_prefix("BINARY")
            .map(|rest| format!("--binary PATH{rest}"))
            .unwrap_or(usage);
        println!("{}", format!("{name:16}{tier:9}{:8}{usage}", job.name()).trim_end());
    }
}
