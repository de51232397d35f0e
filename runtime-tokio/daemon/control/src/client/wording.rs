//! Rewords messages for someone who has made their cluster with `quorate setup`.
//!
//! That user has servers, and has never typed `quorate up` or `cluster add`. A node cannot choose the words: it does
//! not know who reads them, and one node's report reaches the others through the registry. JSON is not reworded.

use std::sync::atomic::{AtomicBool, Ordering};

/// Phrases, and their replacements. One that contains another comes first.
const PHRASES: &[(&str, &str)] = &[
    ("run `quorate up --apps` on", "run `systemctl start quorate-apps` on"),
    ("with `quorate up --apps`", "with `quorate setup DESTINATION`"),
    ("with `quorate cluster add`", "with `quorate setup DESTINATION`"),
    ("with `quorate cluster remove`", "with `quorate server remove DESTINATION`"),
    ("(`quorate cluster remove`, `quorate cluster add`)", "with `quorate server replace OLD NEW`"),
    ("`quorate app apply FILE` defines one", "`quorate deploy` creates one"),
    ("after an upgrade, restart the node", "`quorate server upgrade` installs it"),
    // To restart a server would be to reboot it.
    ("restart the node", "restart the service `quorate-apps`"),
    ("restart this node", "restart the service `quorate-apps` on this server"),
    ("unreachable voter", "unreachable server"),
    ("voters are reachable", "servers are reachable"),
    ("voters up", "servers up"),
    ("other members are connected", "other servers are connected"),
];

/// A program's own output follows these words. It must stay as it is, so the rest of the message does.
const BEFORE_OUTPUT: &[&str] = &["exited with", "was killed"];

/// After these words, and at the start of a clause, `node` is a machine. Elsewhere it may be a program.
const DETERMINERS: &[&str] = &[
    "a",
    "another",
    "any",
    "each",
    "eligible",
    "every",
    "its",
    "known",
    "new",
    "no",
    "one",
    "other",
    "previous",
    "reachable",
    "same",
    "that",
    "the",
    "this",
    "which",
];

/// Whether this process reaches servers that `quorate setup` has installed.
static HAS_SERVERS: AtomicBool = AtomicBool::new(false);

/// Rewords the messages from now on.
pub fn use_servers() {
    HAS_SERVERS.store(true, Ordering::Relaxed);
}

/// Returns a message in the user's words.
pub fn message(text: &str) -> String {
    if HAS_SERVERS.load(Ordering::Relaxed) { for_servers(text) } else { text.to_owned() }
}

/// Puts the messages of a reply into the user's words.
pub(super) fn reword(messages: Vec<&mut String>) {
    if HAS_SERVERS.load(Ordering::Relaxed) {
        for text in messages {
            *text = for_servers(text);
        }
    }
}

fn for_servers(text: &str) -> String {
    let end = BEFORE_OUTPUT.iter().filter_map(|words| text.find(words)).min();
    let (text, rest) = text.split_at(end.unwrap_or(text.len()));
    let text = PHRASES.iter().fold(text.to_owned(), |text, (old, new)| text.replace(old, new));

    let mut reworded = String::with_capacity(text.len());
    let (mut previous, mut is_quoted) = (String::new(), false);
    for piece in text.split_inclusive(char::is_whitespace) {
        let word = piece.trim_end().trim_start_matches('(');
        match !is_quoted && is_machine(&previous, word) {
            true => reworded.push_str(&piece.replacen("node", "server", 1)),
            false => reworded.push_str(piece),
        }
        is_quoted ^= piece.matches('`').count() % 2 == 1;
        previous = word.to_lowercase();
    }
    reworded + rest
}

/// Both words have the punctuation that follows them.
fn is_machine(previous: &str, word: &str) -> bool {
    let begins_clause = previous.is_empty() || previous.ends_with([':', ';', ',']);
    match word.trim_end_matches([',', '.', ';', ':', ')']) {
        "nodes" | "nodes'" | "node's" => true,
        "node" => DETERMINERS.contains(&previous) || begins_clause && word == "node",
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_speak_of_servers_and_advise_their_commands() {
        for (original, expected) in [
            ("shop: node a is unreachable", "shop: server a is unreachable"),
            ("the nodes are fetching it (this node)", "the servers are fetching it (this server)"),
            (
                "no node could take over: start another with `quorate up --apps`",
                "no server could take over: start another with `quorate setup DESTINATION`",
            ),
            (
                "start each unreachable voter, or replace it (`quorate cluster remove`, `quorate cluster add`)",
                "start each unreachable server, or replace it with `quorate server replace OLD NEW`",
            ),
            (
                "`quorate node list` shows which nodes are up",
                "`quorate node list` shows which servers are up",
            ),
        ] {
            assert_eq!(for_servers(original), expected);
        }
    }

    #[test]
    fn programs_names_and_commands_stay() {
        for text in [
            "sh: node: not found",
            "it exited with code 1: relation nodes does not exist, restart the node",
            "cannot run node in the image node:26",
            "the service `node` has failed, and so has `the nodes`",
            "run: quorate node uncordon a",
            "the node_modules of /usr/bin/node",
        ] {
            assert_eq!(for_servers(text), text);
        }
    }
}
