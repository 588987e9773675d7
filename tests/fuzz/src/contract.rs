//! Contracts of two services.
#![no_main]

use libfuzzer_sys::fuzz_target;
use outbox::contracts::misfits;
use serde_json::{Value, json};

fn document(action: &str, payload: &Value) -> Value {
    json!({
        "asyncapi": "3.0.0",
        "channels": { "c": { "address": "c" } },
        "operations": { "o": { "action": action, "channel": { "$ref": "#/channels/c" }, "messages": [{ "name": "m", "payload": payload }] } },
    })
}

fuzz_target!(|input: (&str, &str)| {
    let read = |text| serde_json::from_str::<Value>(text);
    if let (Ok(sent), Ok(wanted)) = (read(input.0), read(input.1)) {
        let _ = misfits(&sent, &wanted);
        let _ = misfits(&document("send", &sent), &document("receive", &wanted));
        let _ = misfits(&document("send", &sent), &document("receive", &sent));
    }
});
