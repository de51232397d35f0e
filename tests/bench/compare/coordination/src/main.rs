//! Compares Quorate's consensus log with the crates `raft` and `omnipaxos`.
//!
//! `cargo run --release` prints two tables: elections under network faults, with all three in
//! Quorate's simulator on the same seeds; and entries committed per CPU second, in memory.
//! `elections [SEEDS]` or `commits` prints one table, and `alone` measures only Quorate.

mod commits;
mod elections;
mod omni;
mod peer;
mod quorate;
mod tikv;

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let seeds = words.iter().find_map(|word| word.parse().ok()).unwrap_or(200);
    let alone = words.iter().any(|word| word == "alone");
    let other = |word: &&String| word.parse::<u64>().is_err() && *word != "alone";
    let wanted = |name: &str| words.iter().filter(other).all(|word| word == name);
    if wanted("elections") {
        elections::print(seeds, alone);
    }
    if wanted("commits") {
        commits::print(alone);
    }
}
