//! Starts the command-line program `outbox`. The module `outbox::cli` implements the commands.

fn main() -> std::process::ExitCode {
    outbox::cli::main()
}
