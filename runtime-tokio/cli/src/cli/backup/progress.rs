//! Progress of a long backup command: a bar at a terminal, and an occasional line in a log.

use std::time::{Duration, Instant};

use indicatif::ProgressBar;

use crate::cli::output::note;
use crate::cli::progress::bar;
use crate::cli::text::size;

/// How often a line is written where there is no terminal.
const LINE_EVERY: Duration = Duration::from_secs(5);

pub(super) struct Progress {
    bar: ProgressBar,
    label: String,
    /// When the last progress line was written; `None` if progress output is disabled.
    last_line: Option<Instant>,
}

impl Progress {
    pub(super) fn new(json: bool) -> Progress {
        Progress {
            bar: ProgressBar::hidden(),
            label: String::new(),
            last_line: (!json).then(Instant::now),
        }
    }

    pub(super) fn show(&mut self, label: &str, done: u64, total: Option<u64>) {
        let Some(last_line) = &mut self.last_line else { return };
        if label != self.label || total != self.bar.length() {
            self.bar.finish_and_clear();
            self.bar = bar(total).with_message(label.escape_debug().to_string());
            total.into_iter().for_each(|total| self.bar.set_length(total));
            label.clone_into(&mut self.label);
        }
        self.bar.set_position(done);
        if self.bar.is_hidden() && last_line.elapsed() >= LINE_EVERY {
            let of = total.map_or_default(|total| format!(" of {}", size(total)));
            note(&format!("{}: {}{of}", label.escape_debug(), size(done)));
            *last_line = Instant::now();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
