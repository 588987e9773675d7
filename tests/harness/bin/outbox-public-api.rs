//! Prints the public interface of a crate, for `.ci/public-api`: `outbox-public-api RUSTDOC_JSON`.
//!
//! cargo-public-api prints the same, but its installation would compile many dependencies a second time.

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    let json = std::env::args_os()
        .nth(1)
        .ok_or("usage: outbox-public-api RUSTDOC_JSON")?;
    let api = public_api::Builder::from_rustdoc_json(json)
        .omit_blanket_impls(true)
        .omit_auto_trait_impls(true)
        .omit_auto_derived_impls(true)
        .build()?;
    print!("{api}");
    Ok(())
}
