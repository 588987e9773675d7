//! A failpoint is a named point between two effects, at which a test can kill or freeze its process.
//!
//! An effect is an SQL statement, or a message to a broker. The stores and brokers of this workspace give each effect a
//! name, and report when the effect has taken place. This code is compiled only with the feature `failpoints`, which
//! only the tests of this workspace enable.

#[cfg(feature = "failpoints")]
static HOOK: std::sync::OnceLock<fn(&str)> = std::sync::OnceLock::new();

/// Calls `hook` with the name of each failpoint that this process passes. Only the first hook is installed.
#[cfg(feature = "failpoints")]
pub fn observe(hook: fn(&str)) {
    let _ = HOOK.set(hook);
}

/// The point in the code right after a statement or a message has taken effect. A test can kill or freeze the process
/// there.
#[must_use]
#[derive(Debug)]
pub struct Failpoint {
    #[cfg(feature = "failpoints")]
    name: Option<String>,
}

impl Failpoint {
    /// Creates the failpoint that follows the effect with this name.
    #[cfg(feature = "failpoints")]
    pub fn after(name: impl FnOnce() -> String) -> Self {
        let name = HOOK.get().map(|_| name());
        Self { name }
    }

    /// Creates the failpoint that follows the effect with this name.
    #[cfg(not(feature = "failpoints"))]
    #[inline(always)]
    pub fn after(_name: impl FnOnce() -> String) -> Self {
        Self {}
    }

    /// Reports to the hook that the effect has taken place.
    #[inline(always)]
    pub fn passed(&self) {
        #[cfg(feature = "failpoints")]
        if let (Some(hook), Some(name)) = (HOOK.get(), &self.name) {
            hook(name);
        }
    }
}
