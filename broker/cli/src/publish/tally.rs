//! Tells what has become of the messages of `millrace publish`.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use millrace_client::{Ack, Applied, Durability, Error};
use millrace_types::Address;
use serde_json::json;

use crate::exit::Failure;
use crate::list::ListFormat;
use crate::{output, tell, terminal};

/// Number of errors that are printed. Further ones are only counted.
const ERRORS_TOLD_MAX: u64 = 10;
/// Shortest time between two updates of the progress display.
const PROGRESS_EVERY: Duration = Duration::from_millis(100);

/// Whether the server would refuse all further messages for the same reason.
fn concerns_all(error: &Error) -> bool {
    use millrace_client::Code;
    const REASONS: [&str; 3] = ["WRONG_KIND", "ORPHANED", "WRONG_CLUSTER"];
    // Further messages would wait just as long.
    error.is_unreachable()
        || REASONS.contains(&error.reason.as_str())
        || matches!(
            error.code,
            Code::NotFound | Code::Unauthenticated | Code::PermissionDenied | Code::Unimplemented
        )
}

/// Counts messages by their outcome, prints errors, and shows the progress.
pub(super) struct PublishTally {
    address: String,
    is_topic: bool,
    format: ListFormat,
    prints_offsets: bool,
    /// Why an offset could not be printed.
    unprinted: Option<Failure>,
    has_warned_of_dedup_id: bool,
    acknowledged: u64,
    /// Part of the acknowledged messages: an earlier attempt had already stored them.
    duplicates: u64,
    /// Part of the acknowledged messages: they were not on disk yet.
    in_memory: u64,
    refused: u64,
    unknown: u64,
    unreachable: Option<Error>,
    /// Whether further messages would fail, too, so that none is sent.
    pub(super) is_hopeless: bool,
    /// Shown only if stderr is a terminal.
    progress: ProgressBar,
}

impl PublishTally {
    pub(super) fn new(address: &Address, format: ListFormat) -> Self {
        let progress = ProgressBar::new_spinner();
        // If the template is invalid, the default style is used.
        if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} ({per_sec:0}, {elapsed})")
        {
            progress.set_style(style);
        }
        progress.enable_steady_tick(PROGRESS_EVERY);
        Self {
            address: address.to_string(),
            is_topic: !address.is_queue(),
            format,
            prints_offsets: false,
            unprinted: None,
            has_warned_of_dedup_id: false,
            acknowledged: 0,
            duplicates: 0,
            in_memory: 0,
            refused: 0,
            unknown: 0,
            unreachable: None,
            is_hopeless: false,
            progress,
        }
    }

    /// Prints the offset of each message that is acknowledged from now on.
    pub(super) const fn print_offsets(&mut self) {
        self.prints_offsets = true;
    }

    /// Warns, once, that the input has dedup ids which are not sent.
    pub(super) fn dropped_dedup_id(&mut self) {
        if !std::mem::replace(&mut self.has_warned_of_dedup_id, true) {
            let text = "warning: the field dedup_id is not sent, so a second run stores these \
                        messages again; --json-dedup-id takes the id from the payload";
            self.note(text);
        }
    }

    /// Prints a line on stderr.
    pub(super) fn note(&self, text: &str) {
        self.progress.suspend(|| tell::line(text));
    }

    fn print_offset(&mut self, line: Option<u64>, ack: Ack) {
        let Some(offset) = ack.offset.filter(|_| self.prints_offsets) else {
            return;
        };
        let partition = self.is_topic.then_some(u64::from(ack.partition));
        let numbers = [line, partition, Some(offset)].into_iter().flatten();
        let numbers: Vec<String> = numbers.map(|it| it.to_string()).collect();
        let text = match self.format {
            ListFormat::Table => numbers.join("\t"),
            ListFormat::Json => {
                json!({"line": line, "partition": partition, "offset": offset}).to_string()
            }
        };
        if let Err(failure) = self.progress.suspend(|| output::text(&text)) {
            (self.unprinted, self.is_hopeless) = (Some(failure), true);
        }
    }

    pub(super) fn count(&mut self, line: Option<u64>, outcome: Result<Ack, Error>) {
        match outcome {
            Ok(ack) => {
                self.acknowledged += 1;
                self.print_offset(line, ack);
                self.duplicates += u64::from(ack.duplicate);
                self.in_memory += u64::from(ack.durability != Durability::MajoritySynced);
            }
            Err(error) => self.fail(line, error),
        }
        self.progress.set_position(self.acknowledged);
        if !self.progress.is_hidden() {
            self.progress.set_message(self.summary());
        }
    }

    fn fail(&mut self, line: Option<u64>, error: Error) {
        self.is_hopeless |= concerns_all(&error);
        match error.applied {
            Applied::No => self.refused += 1,
            Applied::Yes => self.acknowledged += 1,
            Applied::Unknown => self.unknown += 1,
        }
        if self.refused + self.unknown <= ERRORS_TOLD_MAX && !error.is_unreachable() {
            let line = line
                .map(|line| format!("line {line}: "))
                .unwrap_or_default();
            let error = error.to_string();
            // Most errors of the server already name the object.
            let object = match error.contains(&self.address) {
                true => String::new(),
                false => format!("{}: ", self.address),
            };
            let text = format!("error: {object}{line}{}", terminal::inline(&error));
            self.progress.suspend(|| tell::line(text));
        }
        if error.is_unreachable() {
            self.unreachable = Some(error);
        }
    }

    fn summary(&self) -> String {
        let notes = [
            (self.duplicates, "stored before"),
            (self.in_memory, "before they were on disk"),
        ];
        let notes = notes.into_iter().filter(|(count, _)| *count > 0);
        let notes: Vec<String> = notes.map(|(n, what)| format!("{n} {what}")).collect();
        let notes = match notes.is_empty() {
            true => String::new(),
            false => format!(" ({})", notes.join(", ")),
        };
        format!(
            "acknowledged {}{notes}, refused {}, unknown {}",
            self.acknowledged, self.refused, self.unknown
        )
    }

    pub(super) fn finish(self, server: &str) -> Result<(), Failure> {
        self.progress.finish_and_clear();
        tell::line(self.summary());
        if self.format == ListFormat::Json {
            let counts = json!({
                "acknowledged": self.acknowledged,
                "duplicates": self.duplicates,
                "refused": self.refused,
                "unknown": self.unknown,
            });
            output::text(&counts.to_string())?;
        }
        match self.unreachable {
            Some(error) => Err(Failure::call(self.address, server, &error)),
            None if self.refused + self.unknown > 0 => Err(Failure::refused()),
            None => self.unprinted.map_or(Ok(()), Err),
        }
    }
}
