//! `golden` agrees with serde.

use std::{
    env,
    panic::{self, AssertUnwindSafe},
    process::Command,
};

use outbox::testing::golden_as;

use super::types::{self, Event, Type};

/// Each type has so many examples, so that each variant has one.
const EXAMPLES: u64 = 6;

/// `golden` reads its folder and `OUTBOX_ACCEPT` from the environment. So the test runs itself twice: to write the examples of each type,
/// and to compare each other type with them.
#[test]
fn a_change_passes_only_if_both_types_decode_the_values_of_the_other() {
    match env::var("GOLDEN_STEP").as_deref() {
        Ok("write") => return write(),
        Ok(_) => return compare(),
        Err(_) => {}
    }
    let (folder, thread) = (tempfile::tempdir().unwrap(), std::thread::current());
    for step in ["write", "compare"] {
        let mut command = Command::new(env::current_exe().unwrap());
        command
            .args(["--exact", thread.name().unwrap()])
            .env_remove("OUTBOX_ACCEPT");
        command
            .env("GOLDEN_STEP", step)
            .env("CARGO_MANIFEST_DIR", folder.path());
        command.envs((step == "write").then_some(("OUTBOX_ACCEPT", "1")));
        let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
        assert!(output.contains("1 passed"), "{output}");
    }
}

/// `golden` refuses an example with an integer above 64 bits.
fn fitting() -> Vec<Type> {
    let types = types::all().into_iter();
    types.filter(|it| !it.name.ends_with("128")).collect()
}

fn write() {
    for (number, old) in fitting().iter().enumerate() {
        (0..EXAMPLES).for_each(|seed| (old.golden)(&format!("{number}-{seed}"), seed));
    }
    golden_as("single", &Event { field: 7_u64 });
}

fn compare() {
    let hook = panic::take_hook();
    panic::set_hook(Box::new(|_| {}));
    let passes = |test: &dyn Fn()| panic::catch_unwind(AssertUnwindSafe(test)).is_ok();
    let (types, mut wrong) = (fitting(), Vec::new());
    for (number, old) in types.iter().enumerate() {
        for new in &types {
            let is_compatible = passes(&|| {
                (0..EXAMPLES).for_each(|seed| (new.golden)(&format!("{number}-{seed}"), seed))
            });
            let refused = old.refused_by(new).or_else(|| new.refused_by(old));
            if is_compatible && refused.is_some() || !is_compatible && old.name == new.name {
                wrong.push(format!("{} to {}: {refused:?}", old.name, new.name));
            }
        }
    }
    let of_one_example = [
        passes(&|| golden_as("single", &Event { field: 8_u64 })),
        passes(&|| golden_as("single", &Event { field: 7_u8 })),
        passes(&|| golden_as("single", &Event { field: 7_i64 })),
        passes(&|| golden_as("single", &Event { field: 7_u128 })),
        passes(&|| golden_as("single", &Event { field: None::<u64> })),
        passes(&|| golden_as("single", &Event { field: Some(7_u64) })),
    ];
    panic::set_hook(hook);
    assert_eq!(wrong, [""; 0]);
    assert_eq!(of_one_example, [true, false, false, false, false, false]);
}
