//! A real child process that exchanges lines of JSON with the simulation. SQLite's locks do not work
//! within one process, so a database's writers run there. The simulation waits for each answer, so
//! it stays deterministic.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Dropping it kills the process.
pub struct Helper(Child);

impl Helper {
    pub fn start(arguments: [&str; 2]) -> Helper {
        let mut child = Command::new(std::env::current_exe().expect("the binary has a path"));
        child.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
        Helper(child.spawn().expect("the helper starts"))
    }

    pub fn ask<T: DeserializeOwned>(&mut self, request: &impl Serialize) -> T {
        let line = serde_json::to_string(request).expect("a request serialises") + "\n";
        self.0.stdin.as_mut().expect("piped").write_all(line.as_bytes()).expect("the helper runs");
        let mut answer = String::new();
        BufReader::new(self.0.stdout.as_mut().expect("piped"))
            .read_line(&mut answer)
            .expect("the helper answers");
        serde_json::from_str(&answer).expect("the helper has not crashed")
    }

    /// Closes the process's input, and waits for its exit.
    pub fn finish(mut self) {
        self.0.wait().expect("the helper ends with its input");
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// In the child process: returns the next request, or `None` at the end of the input.
pub fn receive<T: DeserializeOwned>() -> Option<T> {
    let line = std::io::stdin().lines().next()?.ok()?;
    Some(serde_json::from_str(&line).expect("the request is valid"))
}

/// In the child process: answers the last request.
pub fn answer(answer: &impl Serialize) {
    println!("{}", serde_json::to_string(answer).expect("an answer serialises"));
}
