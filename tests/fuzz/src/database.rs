//! The bytes that a database sends, and the text of their position.
#![no_main]

use libfuzzer_sys::fuzz_target;
use outbox_seaorm::fuzzing;

fuzz_target!(|input: (Vec<Vec<u8>>, &str)| {
    let (messages, text) = input;
    fuzzing::parse_headers(text);
    fuzzing::parse(&messages, text);
});
