//! Completion scripts, which also cover the arguments that are parsed without clap.

use clap::{Arg, ArgAction, Command};
use clap_complete::Shell;

use super::{dev, etcd};

pub(super) fn script(shell: Shell, quorate: Command) -> Vec<u8> {
    let [first, others @ ..] = dev::NAMES;
    let commands = quorate.get_subcommands().filter(|it| it.get_name() != "dev").cloned();
    let node = Command::new(first)
        .visible_aliases(others)
        .about("Run a command on this node")
        .disable_help_subcommand(true)
        .subcommands(commands);
    let flags = etcd::FLAGS.split_whitespace().filter(|it| *it != "h?").map(etcd_flag);
    let mut quorate = quorate
        .mut_subcommand("dev", |it| it.mut_arg("dir", |dir| dir.global(false)).subcommand(node))
        .mut_subcommand("etcd", |it| it.args(flags));
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut quorate, "quorate", &mut script);
    script
}

fn etcd_flag(flag: &'static str) -> Arg {
    match flag.strip_suffix('?') {
        Some(switch) => Arg::new(switch).long(switch).action(ArgAction::SetTrue),
        None => Arg::new(flag).long(flag),
    }
}
