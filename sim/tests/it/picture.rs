//! Tests of a run's HTML page. If a browser is installed, checks that the page loads, draws and
//! responds to input.
//!
//! The pages are left in the target directory (`tmp`) for inspection.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::toys::author::{Authors, Bug};
use quorate_sim::many::prepare;
use quorate_sim::picture::{Caption, html};
use quorate_sim::trace::What;
use quorate_sim::{Failure, FailureKind, Outcome, Plan, SimTime};

/// Returns a run with recorded states: with a `bug`, the first seed that fails.
fn run(nodes: usize, bug: Bug, writes: u64, active: SimTime) -> Outcome {
    let scenario = move |_: u64| {
        let mut authors = Authors::new(nodes, bug);
        authors.writes = writes;
        (authors, Plan::new(active))
    };
    let run_seed = |seed| {
        let mut sim = prepare(&scenario, seed, true);
        sim.keep_states();
        sim.finish()
    };
    (0..100)
        .map(run_seed)
        .find(|outcome| bug == Bug::None || outcome.result.is_err())
        .expect("a run")
}

fn caption() -> Caption {
    Caption {
        scenario: "authors".to_owned(),
        about: "Authors number their entries and flood them.".to_owned(),
        replay: "cargo test -p quorate-sim --test picture".to_owned(),
        names: vec!["anna".to_owned(), "bo & <co>".to_owned(), "ćelo".to_owned()],
    }
}

const HOSTILE: &str =
    "</script><script>window.hacked = 1</script><!-- \u{2028} \"\\ ünïcödé 🦀 <b>";

/// Returns a run of ten events, with texts that would break a page without escaping.
fn ten_events() -> Outcome {
    let mut outcome = run(3, Bug::None, 3, SimTime::secs(1));
    let trace = outcome.trace.as_mut().expect("recorded");
    let sends = trace.iter().position(|event| event.what == What::Send).expect("a message");
    drop(trace.drain(..sends));
    trace.truncate(10);
    trace.iter_mut().step_by(3).for_each(|event| HOSTILE.clone_into(&mut event.detail));
    outcome
}

#[test]
fn hostile_text_is_escaped() {
    let mut caption = caption();
    caption.about = HOSTILE.to_owned();
    caption.scenario = HOSTILE.to_owned();
    let page = html(&ten_events(), &caption);
    assert_eq!(
        page.matches("</script>").count(),
        2,
        "only the page's own script elements are closed"
    );
    assert_eq!(page.matches("</title>").count(), 1);
    assert!(!page.contains("<script>window.hacked"));
    let begin = page.find("id=\"run\">").expect("the run") + "id=\"run\">".len();
    let end = begin + page[begin..].find("</script>").expect("its end");
    let run: serde_json::Value = serde_json::from_str(&page[begin..end]).expect("JSON");
    assert_eq!(run["about"], HOSTILE);
    assert!(
        !page.contains("http://") && !page.contains("https://"),
        "the page must not load external resources"
    );
}

#[test]
fn a_failing_run_identifies_its_failing_event() {
    let outcome = run(3, Bug::SendBeforeDurable, 200, SimTime::secs(10));
    let failure = outcome.result.as_ref().expect_err("it fails");
    let trace = outcome.trace.as_deref().expect("recorded");
    let failed = quorate_sim::picture::failing_event(trace, failure).expect("an event");
    assert_eq!((trace[failed].node, trace[failed].time), (failure.node, failure.time));
    assert!(trace[failed].what.begins_step(), "{}", trace[failed]);
}

#[test]
fn a_liveness_failure_has_no_failing_event() {
    let outcome = liveness_failure();
    let trace = outcome.trace.as_deref().expect("recorded");
    let failure = outcome.result.as_ref().expect_err("it fails");
    assert_eq!(quorate_sim::picture::failing_event(trace, failure), None);
    let end = format!("\"failed_at\":{},", trace.len());
    assert!(html(&outcome, &caption()).contains(&end), "{end}");
}

fn liveness_failure() -> Outcome {
    let mut outcome = run(3, Bug::None, 20, SimTime::secs(1));
    let (step, time, reason) =
        (outcome.steps, outcome.time, "the cluster never converged".to_owned());
    outcome.result = Err(Failure { step, time, node: None, kind: FailureKind::Liveness, reason });
    outcome
}

/// A script that uses the page like a person: it hovers, searches, selects and filters. It writes
/// the names of any failed checks into the `data-visit` attribute.
const VISIT: &str = include_str!("toys/visit.js");

fn visited_by(page: &str) -> String {
    page.replace("</body>", &format!("<script>{VISIT}</script></body>"))
}

fn browser() -> Option<PathBuf> {
    let names = ["chromium", "chromium-browser", "google-chrome", "chrome"];
    let named = std::env::var_os("QUORATE_BROWSER").map(PathBuf::from);
    let path = std::env::var_os("PATH")?;
    named.or_else(|| {
        std::env::split_paths(&path)
            .flat_map(|folder| names.map(|name| folder.join(name)))
            .find(|program| program.is_file())
    })
}

fn visit(browser: &Path, name: &str, outcome: &Outcome) {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let (page, visited) = (folder.join(name), folder.join(format!("visited-{name}")));
    let text = html(outcome, &caption());
    assert!(text.len() < 30 << 20, "{name} has {} bytes", text.len());
    std::fs::write(&page, &text).expect("written");
    std::fs::write(&visited, visited_by(&text)).expect("written");
    let profile = folder.join(format!("profile-{name}"));
    let output = Command::new(browser)
        .args(["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"])
        .args(["--enable-logging=stderr", "--window-size=1400,900", "--dump-dom"])
        .arg(format!("--user-data-dir={}", profile.display()))
        .arg(format!("file://{}", visited.display()))
        .output()
        .expect("the browser starts");
    let (dom, log) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let root = dom.lines().find(|line| line.contains("<html")).unwrap_or_default();
    let console: Vec<&str> = log.lines().filter(|line| line.contains("CONSOLE")).collect();
    assert!(console.is_empty(), "{name}: {console:#?}");
    assert!(!root.contains("data-error"), "{name}: {root}");
    assert!(root.contains("data-visit=\"all well\""), "{name}: {root}\n{log}");
}

#[test]
fn pages_work_in_a_browser() {
    let Some(browser) = browser() else {
        return crate::not_run::needs("a browser, in PATH or in QUORATE_BROWSER");
    };
    visit(&browser, "ten.html", &ten_events());
    visit(&browser, "failing.html", &run(3, Bug::SendBeforeDurable, 200, SimTime::secs(10)));
    visit(&browser, "unfinished.html", &liveness_failure());
    let mut long = run(7, Bug::None, 400, SimTime::secs(120));
    let trace = long.trace.as_mut().expect("recorded");
    assert!(trace.len() >= 100_000, "{} events", trace.len());
    trace.truncate(100_000);
    visit(&browser, "long.html", &long);
}
