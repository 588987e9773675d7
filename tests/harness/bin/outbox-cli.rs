//! The program `outbox`, with the periods of the tests.

fn main() -> std::process::ExitCode {
    outbox_tests::use_test_periods();
    outbox::cli::main()
}
