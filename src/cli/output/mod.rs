//! The standard output has the results, as text or as JSON. The standard error has notes, questions and progress.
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

#[derive(Debug)]
pub(crate) struct Output {
    json: bool,
    is_stderr: bool,
    error: OnceLock<io::Error>,
}

impl Output {
    pub(crate) const fn new(json: bool) -> Self {
        Self {
            json,
            is_stderr: false,
            error: OnceLock::new(),
        }
    }

    /// For lines and tables that are no results.
    pub(crate) fn stderr() -> Self {
        Self {
            is_stderr: true,
            ..Self::new(false)
        }
    }

    /// Whether a write has failed, so that more output is useless.
    pub(crate) fn is_closed(&self) -> bool {
        self.error.get().is_some()
    }

    /// Why results are missing. A closed pipe is no error, because its reader has seen enough.
    pub(crate) fn error(&self) -> Option<&io::Error> {
        let error = self.error.get();
        error.filter(|error| error.kind() != io::ErrorKind::BrokenPipe)
    }

    /// Prints an object on one line, with `--json` only.
    pub(crate) fn json(&self, value: &impl Serialize) {
        if self.json {
            self.write(|| {
                writeln!(
                    io::stdout(),
                    "{}",
                    escape::json(&serde_json::to_string(value)?)
                )
            });
        }
    }

    /// Prints a line, without `--json` only.
    pub(crate) fn line(&self, text: impl Into<Text>) {
        if !self.json {
            self.write(|| writeln!(self.stream(), "{}", text.into()));
        }
    }

    /// Prints aligned columns, without `--json` only. Prints nothing without rows.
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

    /// Prints a name and a value per line, without `--json` only.
    pub(crate) fn fields<'a>(&self, fields: impl IntoIterator<Item = (&'a str, Text)>) {
        self.columns(fields.into_iter().map(|(name, value)| [dim(name), value]));
    }

    /// Prints a table, or an object per item.
    pub(crate) fn list<T: Serialize, const N: usize>(
        &self,
        items: &[T],
        header: [&str; N],
        row: impl Fn(&T) -> [Text; N],
    ) {
        items.iter().for_each(|item| self.json(item));
        self.table(header, items.iter().map(row));
    }

    /// Prints a payload with escapes, without `--json` only.
    pub(crate) fn payload(&self, payload: &[u8]) {
        if !self.json {
            self.write(|| writeln!(io::stdout(), "{}", escape::payload(payload)));
        }
    }

    /// Prints a payload unchanged for a pipe or a file, and with escapes for a terminal. Without `--json` only.
    pub(crate) fn raw(&self, bytes: &[u8]) {
        let mut stdout = io::stdout();
        if stdout.is_terminal() {
            self.payload(bytes);
        } else if !self.json {
            self.write(|| stdout.write_all(bytes).and_then(|()| stdout.flush()));
        }
    }

    /// Clears a terminal. Elsewhere, prints an empty line.
    pub(crate) fn clear(&self) {
        if !self.json && io::stdout().is_terminal() {
            self.write(|| write!(io::stdout(), "{CLEAR_SCREEN}"));
        } else {
            self.line(plain(""));
        }
    }

    fn columns<const N: usize>(&self, rows: impl Iterator<Item = [Text; N]>) {
        if self.json {
            return;
        }
        self.write(|| {
            let mut table = TabWriter::new(Vec::new()).ansi(true);
            for row in rows {
                writeln!(table, "{}", row.map(|cell| cell.to_string()).join("\t"))?;
            }
            let table = table.into_inner().map_err(|error| error.error().kind())?;
            self.stream().write_all(&table)
        });
    }

    /// It removes colours if the stream is no terminal, or if `NO_COLOR` is set.
    fn stream(&self) -> Box<dyn io::Write> {
        match self.is_stderr {
            true => Box::new(anstream::stderr()),
            false => Box::new(anstream::stdout()),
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

/// Prints a line that is no result.
pub(crate) fn note(text: impl Into<Text>) {
    Output::stderr().line(text);
}

/// Asks at a terminal. Without one, the answer is no.
pub(crate) fn confirm(question: &str) -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        return Ok(false);
    }
    write!(anstream::stderr(), "{} [y/N] ", bold(question))?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(&*answer.trim().to_lowercase(), "y" | "yes"))
}
