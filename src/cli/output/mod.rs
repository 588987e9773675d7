//! Prints the output of the commands. The standard output has the results, as text or as JSON. The standard error has
//! notes, questions and progress.
//!
//! A failed write does not end a command: a change is completed, and `check` keeps its exit code.

mod escape;
pub(crate) mod format;
pub(crate) mod progress;
pub(crate) mod text;

use std::{
    io::{self, IsTerminal as _, Write as _},
    sync::OnceLock,
};

use serde::Serialize;
use tabwriter::TabWriter;

use self::text::{Text, bold, dim, plain};

const CLEAR_SCREEN: &str = "\x1b[2J\x1b[H";

/// The form in which results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutputFormat {
    Text,
    /// Each result is a JSON object on one line.
    Json,
}

#[derive(Debug, Clone, Copy)]
enum Destination {
    Stdout,
    Stderr,
}

/// The printer of a command's results. A command prints each result both as text and as JSON, and the printer drops
/// the form that the operator has not chosen.
#[derive(Debug)]
pub(crate) struct Output {
    format: OutputFormat,
    destination: Destination,
    /// The error of the first write that has failed.
    error: OnceLock<io::Error>,
}

impl Output {
    pub(crate) const fn new(format: OutputFormat) -> Self {
        Self {
            format,
            destination: Destination::Stdout,
            error: OnceLock::new(),
        }
    }

    /// Creates a printer for the standard error, for lines and tables that are no results.
    pub(crate) fn stderr() -> Self {
        Self {
            destination: Destination::Stderr,
            ..Self::new(OutputFormat::Text)
        }
    }

    fn is_json(&self) -> bool {
        self.format == OutputFormat::Json
    }

    /// Returns `true` if a write has failed, so that more output is useless.
    pub(crate) fn is_closed(&self) -> bool {
        self.error.get().is_some()
    }

    /// Returns the error of the first failed write. A closed pipe does not count, because a program such as `head`
    /// closes the pipe when it has read enough.
    pub(crate) fn error(&self) -> Option<&io::Error> {
        let error = self.error.get();
        error.filter(|error| error.kind() != io::ErrorKind::BrokenPipe)
    }

    /// Prints an object on one line. Does nothing without `--json`.
    pub(crate) fn json(&self, value: &impl Serialize) {
        if self.is_json() {
            self.write(|| {
                writeln!(
                    io::stdout(),
                    "{}",
                    escape::json(&serde_json::to_string(value)?)
                )
            });
        }
    }

    /// Prints a line. Does nothing with `--json`.
    pub(crate) fn line(&self, text: impl Into<Text>) {
        if !self.is_json() {
            self.write(|| writeln!(self.stream(), "{}", text.into()));
        }
    }

    /// Prints aligned columns. Does nothing with `--json`, or if there are no rows.
    pub(crate) fn table<const N: usize>(
        &self,
        header: [&str; N],
        rows: impl IntoIterator<Item = [Text; N]>,
    ) {
        let mut rows = rows.into_iter().peekable();
        if rows.peek().is_some() {
            self.columns([header.map(bold)].into_iter().chain(rows));
        }
    }

    /// Prints a name and a value per line. Does nothing with `--json`.
    pub(crate) fn fields<'a>(&self, fields: impl IntoIterator<Item = (&'a str, Text)>) {
        self.columns(fields.into_iter().map(|(name, value)| [dim(name), value]));
    }

    /// Prints `items` as a table, or with `--json` as one object per item.
    pub(crate) fn list<T: Serialize, const N: usize>(
        &self,
        items: &[T],
        header: [&str; N],
        row: impl Fn(&T) -> [Text; N],
    ) {
        items.iter().for_each(|item| self.json(item));
        self.table(header, items.iter().map(row));
    }

    /// Prints a payload with its dangerous characters escaped. Does nothing with `--json`.
    pub(crate) fn payload(&self, payload: &[u8]) {
        if !self.is_json() {
            self.write(|| writeln!(io::stdout(), "{}", escape::payload(payload)));
        }
    }

    /// Prints a payload unchanged for a pipe or a file, and with escapes for a terminal. Does nothing with `--json`.
    pub(crate) fn raw(&self, bytes: &[u8]) {
        let mut stdout = io::stdout();
        if stdout.is_terminal() {
            self.payload(bytes);
        } else if !self.is_json() {
            self.write(|| stdout.write_all(bytes).and_then(|()| stdout.flush()));
        }
    }

    /// Clears the screen if the output is a terminal. Otherwise prints an empty line.
    pub(crate) fn clear(&self) {
        if !self.is_json() && io::stdout().is_terminal() {
            self.write(|| write!(io::stdout(), "{CLEAR_SCREEN}"));
        } else {
            self.line(plain(""));
        }
    }

    fn columns<const N: usize>(&self, rows: impl Iterator<Item = [Text; N]>) {
        if self.is_json() {
            return;
        }
        self.write(|| {
            let mut table = TabWriter::new(Vec::new()).ansi(true);
            for row in rows {
                writeln!(table, "{}", row.map(|cell| cell.to_string()).join("\t"))?;
            }
            let aligned = table.into_inner().map_err(|error| error.error().kind())?;
            self.stream().write_all(&aligned)
        });
    }

    /// Returns the stream to write to. The stream removes colours if it is no terminal, or if `NO_COLOR` is set.
    fn stream(&self) -> Box<dyn io::Write> {
        match self.destination {
            Destination::Stderr => Box::new(anstream::stderr()),
            Destination::Stdout => Box::new(anstream::stdout()),
        }
    }

    fn write(&self, write: impl FnOnce() -> io::Result<()>) {
        if !self.is_closed()
            && let Err(error) = write()
        {
            let _ = self.error.set(error);
        }
    }
}

/// Prints a line to the standard error, so that the line does not mix with the results.
pub(crate) fn note(text: impl Into<Text>) {
    Output::stderr().line(text);
}

/// Asks the operator a question with the answers yes and no. Without a terminal, the answer is no.
pub(crate) fn confirm(question: &str) -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        return Ok(false);
    }
    write!(anstream::stderr(), "{} [y/N] ", bold(question))?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(&*answer.trim().to_lowercase(), "y" | "yes"))
}
