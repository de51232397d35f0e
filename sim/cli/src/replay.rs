//! `replay`: reruns a seed or a capsule, to the end or to a given step, and shows what happened.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_sim::picture::{Caption, html_without_seed};
use quorate_sim::shiviz;
use quorate_sim::trial::{Keep, Replay, Walk};
use serde_json::json;

use crate::failure::{Code, Failure};
use crate::recording::Recording;
use crate::subject::{Subject, SubjectArgs};
use crate::walk::{self, narrate_events};
use crate::{Program, print};

/// Arguments of `replay`.
#[derive(Args, Clone, Debug)]
pub struct ReplayArgs {
    #[command(flatten)]
    which: SubjectArgs,
    /// Print every event: each node's inputs, messages, writes and emitted events
    #[arg(long)]
    trace: bool,
    /// Write the run as an interactive HTML page, with its messages and each node's state
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write the seed's full schedule as a capsule, which can be edited and replayed
    #[arg(long, value_name = "FILE", conflicts_with = "capsule")]
    out: Option<PathBuf>,
    /// Write the run as a ShiViz log
    #[arg(long, value_name = "FILE")]
    shiviz: Option<PathBuf>,
    /// Stop after N machine steps
    #[arg(long, value_name = "N", conflicts_with_all = ["html", "shiviz", "out"])]
    until_step: Option<u64>,
    /// Show only this node
    #[arg(long, value_name = "N")]
    node: Option<usize>,
    /// Step forwards and backwards through the run interactively
    #[arg(long, conflicts_with_all = ["trace", "until_step", "node", "html", "shiviz", "out"])]
    interactive: bool,
}

impl ReplayArgs {
    /// Refuses to overwrite the capsule, which may be the only record of a failure.
    fn check_outputs(&self) -> Result<(), Failure> {
        let resolve = |file: &Option<PathBuf>| fs::canonicalize(file.as_ref()?).ok();
        match resolve(&self.which.capsule) {
            Some(capsule)
                if [&self.html, &self.shiviz].map(resolve).contains(&Some(capsule.clone())) =>
            {
                let capsule = capsule.display();
                let message = format!("{capsule} is the capsule: write the output to another file");
                Err(Failure::new(Code::Usage, message))
            }
            _ => Ok(()),
        }
    }

    fn keep(&self) -> Keep {
        match (&self.html, &self.shiviz, self.trace) {
            (Some(_), ..) => Keep::States,
            (None, Some(_), _) | (None, None, true) => Keep::Events,
            (None, None, false) => Keep::Outcome,
        }
    }
}

pub(crate) fn run(program: &Program, args: &ReplayArgs, as_json: bool) -> Result<(), Failure> {
    args.check_outputs()?;
    if let Some((mut recording, command)) = args.which.recording(program)? {
        return run_recording(args, recording.as_mut(), command, as_json);
    }
    let subject = args.which.find(program)?;
    let trial = subject.scenario.trial;
    if args.interactive || args.until_step.is_some() {
        let mut cursor = subject.map_refusal(trial.walk(&subject.start))?;
        check_node(args.node, cursor.nodes())?;
        return match args.until_step {
            Some(step) => until(args, Some(&subject), cursor.as_mut(), step, as_json),
            None => walk::run(cursor.as_mut(), as_json),
        };
    }
    let replay =
        subject.map_refusal(trial.replay(&program.origin(), &subject.start, args.keep()))?;
    check_node(args.node, replay.nodes.len())?;
    if let Some(file) = &args.html {
        write_file(file, &replay.html(&subject.scenario, &subject.replay))?;
    }
    if let Some(file) = &args.shiviz {
        write_file(file, &replay.shiviz())?;
    }
    let Replay { outcome, judgement, schedule, nodes } = &replay;
    if let Some(file) = &args.out {
        let (name, seed) = (subject.scenario.name, subject.seed);
        write_file(file, &trial.draw(name, &program.origin(), seed, Some(outcome)))?;
    }
    let events = outcome.trace.as_deref().filter(|_| args.trace);
    let trace = narrate_events(events.unwrap_or_default(), args.node);
    let here = |node: usize| args.node.is_none_or(|wanted| wanted == node);
    let nodes: Vec<&String> =
        (0..).zip(nodes).filter(|(n, _)| here(*n)).map(|(_, it)| it).collect();
    if as_json {
        print(&as_value(&subject, &replay, &trace, &nodes))?;
    } else {
        print(&format!("{}: {}", subject.scenario.name, subject.scenario.about))?;
        schedule.iter().try_for_each(|line| print(&format!("  {line}")))?;
        trace.iter().try_for_each(|line| print(line))?;
        nodes.iter().try_for_each(|line| print(line))?;
        print(&format!("{} steps, trace {:016x}", outcome.steps, outcome.trace_hash))?;
        judgement.iter().try_for_each(|judgement| print(&judgement.to_string()))?;
    }
    match &outcome.result {
        Ok(()) if as_json => Ok(()),
        Ok(()) => print("all properties held"),
        Err(failure) => {
            Err(Failure::new(Code::Failed, format!("seed {}: {failure}", subject.seed)))
        }
    }
}

/// Replays a recording of a production run. `command` is the command line that does so.
fn run_recording(
    args: &ReplayArgs,
    recording: &mut dyn Recording,
    command: String,
    as_json: bool,
) -> Result<(), Failure> {
    check_node(args.node, recording.nodes())?;
    let caption = Caption { replay: command, ..recording.caption() };
    if !as_json {
        print(&format!("{}: {}", caption.scenario, caption.about))?;
        caption.names.iter().try_for_each(|name| print(&format!("  {name}")))?;
    }
    if args.interactive {
        return walk::run(recording, as_json);
    }
    if let Some(step) = args.until_step {
        return until(args, None, recording, step, as_json);
    }
    let outcome = recording.outcome(args.keep());
    let events = outcome.trace.as_deref().unwrap_or_default();
    if let Some(file) = &args.html {
        write_private(file, &html_without_seed(&outcome, &caption))?;
    }
    if let Some(file) = &args.shiviz {
        write_private(file, &shiviz::log(events))?;
    }
    let trace = if args.trace { narrate_events(events, args.node) } else { Vec::new() };
    recording.finish();
    let state = recording.describe(args.node.unwrap_or(0));
    let (steps, hash) = (outcome.steps, format!("{:016x}", outcome.trace_hash));
    let failure = outcome.result.err().map(|failure| failure.to_string());
    if as_json {
        let value = json!({
            "about": caption.about, "names": caption.names, "verdict": recording.verdict(),
            "failure": failure, "trace_hash": hash, "steps": steps, "trace": trace,
            "nodes": [state],
        });
        print(&value.to_string())?;
    } else {
        trace.iter().chain([&state]).try_for_each(|line| print(line))?;
        print(&format!("{steps} steps, trace {hash}"))?;
    }
    match failure {
        Some(failure) => Err(Failure::new(Code::Failed, failure)),
        None if as_json => Ok(()),
        None => print(recording.success()),
    }
}

/// Checks that `node`, if given, is less than `nodes`.
fn check_node(node: Option<usize>, nodes: usize) -> Result<(), Failure> {
    match node.filter(|node| *node >= nodes) {
        None => Ok(()),
        Some(node) => {
            let text =
                format!("there is no node {node}: the run has {nodes} nodes, numbered from 0");
            Err(Failure::new(Code::NotFound, text))
        }
    }
}

fn as_value(subject: &Subject, replay: &Replay, trace: &[String], nodes: &[&String]) -> String {
    let Replay { outcome, judgement, schedule, .. } = replay;
    let failure = outcome.result.as_ref().err().map(|failure| failure.to_string());
    let value = json!({
        "scenario": subject.scenario.name, "seed": subject.seed, "failure": failure,
        "trace_hash": format!("{:016x}", outcome.trace_hash), "steps": outcome.steps,
        "verdict": judgement.as_ref().map(|judgement| judgement.to_string()),
        "schedule": schedule, "trace": trace, "nodes": nodes,
    });
    value.to_string()
}

/// Runs to `step`, and prints the nodes' states and, with `--trace`, the events so far.
fn until(
    args: &ReplayArgs,
    subject: Option<&Subject>,
    cursor: &mut dyn Walk,
    step: u64,
    as_json: bool,
) -> Result<(), Failure> {
    cursor.seek(step);
    let position = cursor.place();
    let events = if args.trace { cursor.events(0..position.event) } else { Vec::new() };
    let trace = narrate_events(&events, args.node);
    let all = 0..cursor.nodes();
    let nodes: Vec<String> = all
        .filter(|node| args.node.is_none_or(|wanted| wanted == *node))
        .map(|node| cursor.describe(node))
        .collect();
    let hash = format!("{:016x}", cursor.trace_hash());
    let failure = cursor.failure().map(|failure| failure.to_string());
    if as_json {
        let value = json!({
            "scenario": subject.map(|subject| subject.scenario.name),
            "seed": subject.map(|subject| subject.seed), "failure": failure,
            "trace_hash": hash, "step": position.step, "event": position.event,
            "time_us": position.time.0, "trace": trace, "nodes": nodes,
        });
        return print(&value.to_string());
    }
    trace.iter().chain(&nodes).try_for_each(|line| print(line))?;
    print(&format!("step {}, {}, trace {hash}", position.step, position.time))?;
    failure.iter().try_for_each(|failure| print(failure))
}

fn write_file(file: &Path, text: &str) -> Result<(), Failure> {
    fs::write(file, text).map_err(|error| cannot_write(file, &error))
}

/// Writes a file that only its owner can read, because it shows production data.
fn write_private(file: &Path, text: &str) -> Result<(), Failure> {
    let mut options = fs::OpenOptions::new();
    options.write(true).create(true).truncate(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let written = options.open(file).and_then(|mut out| {
        // The file may already exist with wider permissions.
        #[cfg(unix)]
        if out.metadata()?.is_file() {
            out.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        }
        out.write_all(text.as_bytes())
    });
    written.map_err(|error| cannot_write(file, &error))
}

fn cannot_write(file: &Path, error: &io::Error) -> Failure {
    Failure::new(Code::Failed, format!("cannot write {}: {error}", file.display()))
}
