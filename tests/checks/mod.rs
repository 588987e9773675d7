//! The checks that users run must find what is wrong: the test kit, the contract check and `golden`.

mod contract_command;
mod contracts;
mod golden;
mod golden_files;
mod jobs;
mod seaorm;
mod settle;
mod test_kit;
mod types;
mod wrong_services;
