//! Argument parsing, and the parts of `--help` that clap does not generate: the grouping of the
//! top-level commands, and the examples.
//!
//! `quorate --help` lists what someone who deploys a stack needs, and `quorate help all` everything. No
//! command is hidden in clap's sense, so completion and suggestions know them all.
//!
//! To add a command, put it in [`OTHER_GROUPS`] if it is a top-level one, and, unless an operation
//! declares it, give it a section in `help/examples.txt`. The tests check both.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use quorate_control::operations;

use super::args::Cli;

/// A heading, and the top-level commands under it.
type Group = (&'static str, &'static [&'static str]);

/// The commands that `quorate --help` lists.
const COMMON_GROUPS: &[Group] = &[
    ("Getting started", &["setup", "deploy", "status", "console"]),
    ("Applications", &["logs", "exec", "rollback", "restore", "env", "app"]),
    ("Servers", &["server", "node", "context", "backup", "doctor", "audit"]),
];

/// The commands that `quorate help all` adds.
const OTHER_GROUPS: &[Group] = &[
    ("Running nodes yourself", &["dev", "up", "init", "config", "scrub", "peers", "id"]),
    ("More for applications", &["secret", "notify", "dns", "zone", "service", "event", "rollout"]),
    (
        "Mesh membership and access",
        &["invite", "join", "join-token", "remove", "name", "key", "token"],
    ),
    (
        "Keys and values (eventually consistent)",
        &["put", "get", "delete", "list", "watch", "counter", "set", "batch", "history", "heads"],
    ),
    ("Stores", &["store", "sync", "import", "export", "mount", "proof", "mirror", "gc"]),
    (
        "Consensus (strongly consistent)",
        &["cluster", "etcd", "reg", "lock", "leader", "wait-leader", "stepdown"],
    ),
    ("Tools", &["demo", "shell", "completions", "debug", "sim"]),
];

/// What follows the common commands.
const COMMON_NOTES: &str = "\
Run `quorate help COMMAND` for a command's arguments and examples.
Run `quorate help all` for the other commands: a node on this machine (`up`),
keys and values, locks, etcd, and more.";

/// Which top-level commands the help lists.
#[derive(Clone, Copy)]
enum Listing {
    Common,
    All,
}

/// Commands that people know from other tools, and what to use instead.
const GUESSES: &[(&[&str], &str)] = &[
    (&["log"], "`quorate logs` shows an application's output. A node logs to stderr"),
    (&["run", "apply"], "`quorate app init` writes a definition, and `quorate deploy` runs it"),
    (
        &["kv"],
        "`quorate reg` has the strongly consistent keys, and `quorate put` and `get` those of a store",
    ),
    (
        &["snapshot"],
        "`quorate backup` saves and restores everything, and `quorate app snapshot` one application",
    ),
    (
        &["down", "stop"],
        "a node stops on Ctrl-C or SIGTERM. `quorate app stop APP` stops an application",
    ),
    (&["start", "serve", "agent"], "`quorate up` runs a node"),
    (
        &["members", "nodes", "health", "ps"],
        "`quorate status` shows the nodes and the applications",
    ),
    (&["ui", "dashboard"], "`quorate console` opens the web console"),
    (&["version"], "`quorate --version` prints it"),
];

/// The examples of the groups, and of the commands that no operation declares, in sections separated by blank lines.
///
/// A section starts with the command's path in brackets, such as `[app logs]`, or `[]` for the top
/// level. Its other lines are shown verbatim: `#` starts a comment, and `\` continues a line.
const EXAMPLES: &str = include_str!("help/examples.txt");

/// The width, in columns, that preformatted help text must fit.
const WIDTH: usize = 80;

/// Parses a command line with the definition that `build` returns.
///
/// The groups and examples are attached only once it is known that help will be printed, by parsing
/// a second time, so ordinary commands do not pay for them.
pub(super) fn parse(build: impl Fn() -> Command, args: &[OsString]) -> Result<Cli, clap::Error> {
    let matches = match build().try_get_matches_from(args) {
        Err(error) if shows_help(&error) => {
            documented(build(), Listing::Common).try_get_matches_from(args)?
        }
        Err(error) if asks_for_all(&error, args) => {
            documented(build(), Listing::All).try_get_matches_from(["quorate", "help"])?
        }
        result => result?,
    };
    Cli::from_matches(&matches).map_err(|error| error.format(&mut build()))
}

/// Returns what to use instead of a command that does not exist, if it is a common guess.
pub(super) fn advice_for_guess(error: &clap::Error) -> Option<&'static str> {
    let Some(ContextValue::String(guess)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };
    GUESSES.iter().find(|(guesses, _)| guesses.contains(&guess.as_str())).map(|(_, advice)| *advice)
}

fn shows_help(error: &clap::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    )
}

/// Returns whether the command line is `help all`, in which clap takes `all` for an unknown command.
fn asks_for_all(error: &clap::Error, args: &[OsString]) -> bool {
    error.kind() == ErrorKind::InvalidSubcommand
        && matches!(args, [.., help, all] if help == "help" && all == "all")
}

/// Adds the grouped command list and all examples to the top-level command.
fn documented(root: Command, listing: Listing) -> Command {
    let (root, groups) = match listing {
        Listing::Common => (root.after_help(COMMON_NOTES), COMMON_GROUPS.to_vec()),
        Listing::All => (root, [COMMON_GROUPS, OTHER_GROUPS].concat()),
    };

    let header = *root.get_styles().get_header();
    let commands = command_list(&root, &groups);
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {header}Commands:{header:#}\n{commands}\n\
         {header}Global options:{header:#}\n{{options}}{{after-help}}"
    );
    with_examples(root, "", &Vec::from_iter(sections())).help_template(template)
}

/// Renders the top-level commands under their headings, ending with a newline.
///
/// Scripts such as `packaging/make.py` read the list up to the first empty line, and take each word
/// that is indented by two spaces for a command. So headings are indented by one space, and the
/// line between two groups contains a space.
fn command_list(root: &Command, groups: &[Group]) -> String {
    let literal = *root.get_styles().get_literal();
    let header = *root.get_styles().get_header();
    let width = groups.iter().flat_map(|(_, names)| *names).map(|it| it.len()).max().unwrap_or(0);
    let mut paragraphs: Vec<String> = Vec::new();
    for (heading, names) in groups {
        let mut text = format!(" {header}{heading}{header:#}\n");
        for name in *names {
            let command = root.find_subcommand(name).expect("a group names only commands");
            let about = command.get_about().map_or_default(ToString::to_string);
            let about = wrap(&about, width + 4);
            text.push_str(&format!("  {literal}{name:<width$}{literal:#}  {about}\n"));
        }
        paragraphs.push(text);
    }
    paragraphs.join(" \n")
}

/// Wraps `text`, which starts at column `indent`, to [`WIDTH`], indenting the continuation lines.
fn wrap(text: &str, indent: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if indent + line.len() + word.len() < WIDTH => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join(&format!("\n{}", " ".repeat(indent)))
}

/// Appends the examples to the help of `command`, whose path is `path`, and of its subcommands.
fn with_examples(command: Command, path: &str, all: &[(&str, String)]) -> Command {
    let command = command.mut_subcommands(|subcommand| {
        let path = subpath(path, &subcommand);
        with_examples(subcommand, &path, all)
    });
    let Some((_, examples)) = all.iter().find(|(section, _)| *section == path) else {
        return command;
    };
    let header = *command.get_styles().get_header();
    let notes = command.get_after_help().map_or_default(|notes| format!("{notes}\n\n"));
    let examples = examples.trim_end().replace('\n', "\n  ");
    command.after_help(format!("{notes}{header}Examples:{header:#}\n  {examples}"))
}

/// Returns the path of `subcommand`, given that of its parent.
fn subpath(parent: &str, subcommand: &Command) -> String {
    format!("{parent} {}", subcommand.get_name()).trim_start().to_owned()
}

/// Returns each command's path and examples.
fn sections() -> impl Iterator<Item = (&'static str, String)> {
    let listed = EXAMPLES.split("\n\n").filter_map(|it| it.strip_prefix('[')?.split_once("]\n"));
    let declared = operations::commands().map(|it| (it.path, it.examples.join("\n")));
    listed.map(|(path, text)| (path, text.to_owned())).chain(declared)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args;
    use crate::cli::quoting::split;

    fn visible(parent: &Command) -> impl Iterator<Item = &Command> {
        parent.get_subcommands().filter(|command| !command.is_hide_set())
    }

    /// Returns `command` and all visible commands below it, with their paths.
    fn tree<'a>(command: &'a Command, path: &str) -> Vec<(String, &'a Command)> {
        let mut all = vec![(path.to_owned(), command)];
        for subcommand in visible(command) {
            all.extend(tree(subcommand, &subpath(path, subcommand)));
        }
        all
    }

    /// Returns the help text that `quorate ARGS` prints.
    fn help(args: &str) -> String {
        let args: Vec<OsString> =
            format!("quorate {args}").split_whitespace().map(OsString::from).collect();
        // A `QUORATE_DATA` in the environment would count as an argument.
        let command = || args::command().mut_arg("data", |data| data.env(None::<&'static str>));
        parse(command, &args).unwrap_err().to_string()
    }

    /// Parses an example up to its first redirection, and returns the path of the command it runs.
    fn command_of(example: &str) -> String {
        let words = split(example).unwrap();
        assert_eq!(words[0], "quorate", "{example}");
        let args = words.iter().take_while(|word| !matches!(word.as_str(), "<" | ">" | "|"));
        let parsed = args::command().try_get_matches_from(args);
        let matches = parsed.unwrap_or_else(|error| panic!("{example}\n{error}"));
        let mut path = Vec::new();
        let mut current = &matches;
        while let Some((name, below)) = current.subcommand() {
            path.push(name);
            current = below;
        }
        path.join(" ")
    }

    #[test]
    fn every_command_has_examples_and_every_section_has_a_command() {
        let root = documented(args::command(), Listing::All);
        let commands = tree(&root, "");
        for (path, command) in &commands {
            let count = sections().filter(|(section, _)| *section == path.as_str()).count();
            assert_eq!(count, 1, "`{path}` needs its examples once");
            assert!(command.get_after_help().unwrap().to_string().contains("Examples:\n"));
        }
        assert_eq!(sections().count(), commands.len(), "a section has no command");
    }

    #[test]
    fn every_example_parses() {
        for (path, text) in sections() {
            let text = text.replace("\\\n", "");
            let examples = text.lines().filter(|line| !line.starts_with('#'));
            let commands: Vec<String> = examples.map(command_of).collect();
            let has_example = commands.iter().any(|command| command.starts_with(path));
            assert!(has_example, "no example in [{path}] runs that command");
        }
    }

    #[test]
    fn every_command_and_argument_has_a_description() {
        let root = args::command();
        for (path, command) in tree(&root, "") {
            assert!(command.get_about().is_some(), "`{path}` has no description");
            for arg in command.get_arguments() {
                assert!(arg.get_help().is_some(), "`{path}`: {} has no description", arg.get_id());
            }
        }
    }

    #[test]
    fn every_top_level_command_is_in_exactly_one_group() {
        let root = args::command();
        let text = help("help all");
        let (_, list) = text.split_once("\nCommands:\n").unwrap();
        let (list, _) = list.split_once("\n\n").unwrap();
        for command in visible(&root) {
            let name = command.get_name();
            let count = list.matches(&format!("\n  {name} ")).count();
            assert_eq!(count, 1, "`{name}` must be in exactly one group");
        }
        assert!(list.lines().all(|line| line.chars().count() <= WIDTH), "{list}");
    }

    #[test]
    fn the_first_help_has_few_commands_and_leads_to_the_others() {
        for args in ["", "help", "-h", "--help"] {
            let text = help(args);
            let (_, list) = text.split_once("\nCommands:\n").unwrap();
            let (list, _) = list.split_once("\n\n").unwrap();
            let entries = list.lines().filter_map(|line| line.strip_prefix("  "));
            assert!(entries.filter(|entry| !entry.starts_with(' ')).count() <= 16, "{list}");
            assert!(list.contains("\n  deploy ") && text.contains("`quorate help all`"), "{text}");
        }
        assert!(help("help put").contains("Usage: quorate put"));
        assert!(help("delete help all").starts_with("error: "));
        assert!(help("--json help all").contains("\nExit codes"));
    }

    #[test]
    fn tables_and_examples_are_narrow_enough_not_to_wrap() {
        let root = documented(args::command(), Listing::All);
        for (path, command) in tree(&root, "") {
            let text = command.get_after_help().map_or_default(ToString::to_string);
            for line in text.lines().filter(|line| line.starts_with(' ')) {
                assert!(line.chars().count() <= WIDTH, "`{path}`: {line}");
            }
        }
    }

    #[test]
    fn every_way_to_ask_for_help_shows_examples_and_global_options() {
        for args in ["", "help", "-h", "app", "app logs --help", "help app logs", "app help logs"] {
            let text = help(args);
            assert!(text.contains("\nExamples:\n"), "{args}: {text}");
            assert!(text.contains("\nGlobal options:\n"), "{args}: {text}");
        }
    }
}
