//! The program `outbox`.

fn main() -> std::process::ExitCode {
    outbox::cli::main()
}
