//! Shows progress on stderr: in one line that changes on a terminal, and otherwise now and then.

use std::time::{Duration, Instant};

use indicatif::ProgressBar;

use crate::{tell, terminal};

/// Time between two lines, if stderr is no terminal.
const LINE_EVERY: Duration = Duration::from_secs(10);

/// Clears its line when it is dropped.
pub(super) struct Meter {
    spinner: ProgressBar,
    next_line: Instant,
}

impl Meter {
    pub(super) fn new() -> Self {
        Self {
            spinner: ProgressBar::new_spinner(),
            next_line: Instant::now() + LINE_EVERY,
        }
    }

    pub(super) fn show(&mut self, text: &str) {
        if !self.spinner.is_hidden() {
            self.spinner
                .set_message(terminal::inline(text).into_owned());
            self.spinner.tick();
        } else if self.next_line <= Instant::now() {
            self.next_line = Instant::now() + LINE_EVERY;
            tell::line(terminal::inline(text));
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.spinner.finish_and_clear();
    }
}
