//! `replay --interactive`: a debugger that steps forwards and backwards through a run.

use quorate_sim::trace::TraceEvent;
use quorate_sim::trial::Walk;
use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;
use serde_json::json;

use crate::failure::{Code, Failure};
use crate::print;

/// Maximum number of events printed after a move. The most recent ones are printed.
const EVENTS_SHOWN: u64 = 20;

const HELP: &str = "\
next [N]       go forwards N steps (default 1)
back [N]       go backwards N steps (default 1)
goto N         go to step N
node N         go to the next step of node N, and show its state
show N         show the current state of node N
events [N]     show the last N events (default 20)
end            go to the end
quit           exit";

/// A command typed at the prompt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PromptCommand {
    Next(u64),
    Back(u64),
    Goto(u64),
    Node(usize),
    Show(usize),
    Events(u64),
    End,
    Help,
    Quit,
}

pub(crate) fn run(cursor: &mut dyn Walk, as_json: bool) -> Result<(), Failure> {
    let broken = |error: ReadlineError| {
        Failure::new(Code::Failed, format!("cannot read from the terminal: {error}"))
    };
    let mut editor = DefaultEditor::new().map_err(broken)?;
    if !as_json {
        print("At the start of the run. Type `help` for the commands, or Ctrl-D to exit.")?;
    }
    let mut last = PromptCommand::Help;
    loop {
        let line = match editor.readline("step> ") {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(broken(error)),
        };
        // An empty line repeats the last command, as in other debuggers.
        let command = if line.trim().is_empty() { Ok(last) } else { parse(&line) };
        let _ = editor.add_history_entry(&line);
        match command {
            Ok(PromptCommand::Quit) => return Ok(()),
            Ok(command) => {
                last = command;
                let lines = execute(cursor, command);
                print_position(cursor, &lines, as_json)?;
            }
            Err(why) if as_json => print(&json!({ "error": why }).to_string())?,
            Err(why) => print(&why)?,
        }
    }
}

/// Describes each event in a sentence. With `node`, only that node's events are included.
pub(crate) fn narrate_events(events: &[TraceEvent], node: Option<usize>) -> Vec<String> {
    let wanted = |event: &&TraceEvent| node.is_none() || event.node == node;
    events.iter().filter(wanted).map(TraceEvent::narrate).collect()
}

fn parse(line: &str) -> Result<PromptCommand, String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let number = |word: &str| {
        word.parse::<u64>()
            .map_err(|_| format!("`{word}` is not a number; type `help` for the commands"))
    };
    Ok(match words[..] {
        ["next" | "n"] => PromptCommand::Next(1),
        ["next" | "n", steps] => PromptCommand::Next(number(steps)?),
        ["back" | "b"] => PromptCommand::Back(1),
        ["back" | "b", steps] => PromptCommand::Back(number(steps)?),
        ["goto" | "g", step] => PromptCommand::Goto(number(step)?),
        ["node", node] => PromptCommand::Node(number(node)? as usize),
        ["show", node] => PromptCommand::Show(number(node)? as usize),
        ["events" | "e"] => PromptCommand::Events(EVENTS_SHOWN),
        ["events" | "e", count] => PromptCommand::Events(number(count)?),
        ["end"] => PromptCommand::End,
        ["help"] => PromptCommand::Help,
        ["quit" | "exit"] => PromptCommand::Quit,
        _ => {
            return Err(format!(
                "`{}` is not understood; type `help` for the commands",
                line.trim()
            ));
        }
    })
}

/// Executes a command and returns the lines to print.
fn execute(cursor: &mut dyn Walk, command: PromptCommand) -> Vec<String> {
    let before = cursor.place().event;
    match command {
        PromptCommand::Next(steps) => cursor.forward(steps),
        PromptCommand::Back(steps) => cursor.back(steps),
        PromptCommand::Goto(step) => cursor.seek(step),
        PromptCommand::End => cursor.finish(),
        PromptCommand::Node(node) | PromptCommand::Show(node) if node >= cursor.nodes() => {
            return vec![format!("there is no node {node}")];
        }
        PromptCommand::Node(node) => {
            let stepped = cursor.next_at(node);
            let end = cursor.place().event;
            let events = cursor.events(before.max(end.saturating_sub(EVENTS_SHOWN))..end);
            let mut lines = narrate_events(&events, Some(node));
            if !stepped {
                lines.push(format!("node {node} has no more steps"));
            }
            lines.push(cursor.describe(node));
            return lines;
        }
        PromptCommand::Show(node) => return vec![cursor.describe(node)],
        PromptCommand::Events(count) => {
            return narrate_events(&cursor.events(before.saturating_sub(count)..before), None);
        }
        PromptCommand::Help => return HELP.lines().map(str::to_owned).collect(),
        PromptCommand::Quit => return Vec::new(),
    }
    // After moving forwards, print the events passed. After moving backwards, print the last event
    // before the new position.
    let end = cursor.place().event;
    let from = if end > before { before } else { end.saturating_sub(1) };
    narrate_events(&cursor.events(from.max(end.saturating_sub(EVENTS_SHOWN))..end), None)
}

fn print_position(cursor: &dyn Walk, lines: &[String], as_json: bool) -> Result<(), Failure> {
    let position = cursor.place();
    let failure = cursor.failure().map(|failure| failure.to_string());
    if as_json {
        let value = json!({
            "step": position.step, "event": position.event, "time_us": position.time.0,
            "trace_hash": format!("{:016x}", cursor.trace_hash()), "done": cursor.done(),
            "failure": failure, "lines": lines,
        });
        return print(&value.to_string());
    }
    lines.iter().try_for_each(|line| print(line))?;
    let end = match &failure {
        Some(failure) => format!(": {failure}"),
        None if cursor.done() => format!(": end of the run, {}", cursor.success()),
        None => String::new(),
    };
    print(&format!("step {}, {}{end}", position.step, position.time))
}

#[cfg(test)]
mod tests {
    use quorate_sim::trial::Start;

    use super::*;
    use crate::locks;

    #[test]
    fn commands_are_parsed_or_rejected() {
        assert_eq!(parse(" next  12 "), Ok(PromptCommand::Next(12)));
        assert_eq!(
            (parse("b"), parse("goto 7")),
            (Ok(PromptCommand::Back(1)), Ok(PromptCommand::Goto(7)))
        );
        assert!(parse("goto seven").is_err_and(|why| why.contains("`seven` is not a number")));
        assert!(parse("jump").is_err_and(|why| why.contains("`jump` is not understood")));
    }

    #[test]
    fn stepping_back_and_forth_returns_to_the_same_state() {
        let scenario = locks().scenario("careful").unwrap();
        let mut walk = scenario.trial.walk(&Start::Seed(1)).unwrap();
        let cursor = walk.as_mut();
        assert!(execute(cursor, PromptCommand::Goto(40)).len() as u64 <= EVENTS_SHOWN);
        let (position, hash) = (cursor.place(), cursor.trace_hash());
        assert!(!execute(cursor, PromptCommand::Next(3)).is_empty());
        execute(cursor, PromptCommand::Back(20));
        assert!(cursor.place().step < position.step);
        execute(cursor, PromptCommand::Goto(position.step));
        assert_eq!((cursor.place(), cursor.trace_hash()), (position, hash));
        let lines = execute(cursor, PromptCommand::Node(2));
        assert!(lines.last().unwrap().starts_with("node 2"), "{lines:?}");
        assert_eq!(execute(cursor, PromptCommand::Node(9)), ["there is no node 9"]);
    }
}
