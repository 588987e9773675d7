//! The checks that users run must find what is wrong: the test kit, the contract check and `golden`.

mod contracts;
mod golden;
mod settle;
mod types;
mod wrong_services;
