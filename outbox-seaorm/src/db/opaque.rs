//! Defines a shared pointer that shortens the build of this crate.
//!
//! `#[async_trait]` adds bounds on lifetimes to each method. Under such bounds, rustc does not cache its proof that a
//! type is `Send`. It walks through all nested fields again, once per nesting level, and the types of sqlx's pools are very
//! deep. The walk ends at a trait object.

use std::{borrow::Borrow, ops::Deref, sync::Arc};

/// An `Arc<T>` behind a trait object. Each access costs one indirect call.
pub(crate) struct Opaque<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> Opaque<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(value))
    }

    /// Returns whether both point to the same value.
    pub(crate) fn ptr_eq(this: &Self, other: &Self) -> bool {
        Arc::ptr_eq(&this.0, &other.0)
    }
}

impl<T> Clone for Opaque<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
