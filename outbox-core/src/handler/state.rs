//! Application state, found by its type.

use std::{
    any::{Any, TypeId, type_name},
    fmt,
    sync::Arc,
};

/// The values that were given to the runtime, one of each type.
#[derive(Clone, Default)]
pub(crate) struct StateMap(Arc<Vec<Value>>);

#[derive(Clone)]
struct Value {
    id: TypeId,
    name: &'static str,
    value: Arc<dyn Any + Send + Sync>,
}

impl StateMap {
    /// Adds a value. `Err` with the type's name if there is one of this type already.
    pub(crate) fn insert<T: Send + Sync + 'static>(
        &mut self,
        value: T,
    ) -> Result<(), &'static str> {
        if self.get::<T>().is_some() {
            return Err(type_name::<T>());
        }
        self.replace(value);
        Ok(())
    }

    /// Adds a value in place of any other value of its type.
    pub(crate) fn replace<T: Send + Sync + 'static>(&mut self, value: T) {
        let values = Arc::make_mut(&mut self.0);
        values.retain(|value| value.id != TypeId::of::<T>());
        values.push(Value {
            id: TypeId::of::<T>(),
            name: type_name::<T>(),
            value: Arc::new(value),
        });
    }

    pub(crate) fn get<T: 'static>(&self) -> Option<&T> {
        let id = TypeId::of::<T>();
        let value = self.0.iter().find(|value| value.id == id)?;
        value.value.downcast_ref()
    }

    /// The names of all types.
    pub(crate) fn names(&self) -> Vec<&'static str> {
        self.0.iter().map(|value| value.name).collect()
    }
}

impl fmt::Debug for StateMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

/// The state that the arguments of a handler need. The runtime checks this when it starts.
#[derive(Debug, Default)]
pub struct Requirements {
    state: Vec<(TypeId, &'static str)>,
    transaction: Vec<(TypeId, &'static str)>,
}

/// A requirement of a handler that the runtime does not meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Missing {
    State(&'static str),
    Transaction(&'static str),
}

impl Requirements {
    /// Requires a `T` that was passed to [`Runtime::state`](../struct.Runtime.html#method.state).
    pub fn state<T: 'static>(&mut self) {
        self.state.push((TypeId::of::<T>(), type_name::<T>()));
    }

    /// Requires a transaction of type `T`.
    pub fn transaction<T: 'static>(&mut self) {
        self.transaction.push((TypeId::of::<T>(), type_name::<T>()));
    }

    /// The requirement that the state and a transaction of type `Tx` do not meet.
    pub(crate) fn missing<Tx: 'static>(&self, state: &StateMap) -> Option<Missing> {
        let has = |id: &TypeId| state.0.iter().any(|value| value.id == *id);
        let no_state = self.state.iter().find(|(id, _)| !has(id));
        let other = |(id, _): &&(TypeId, _)| *id != TypeId::of::<Tx>();
        let no_transaction = self.transaction.iter().find(other);
        no_state
            .map(|(_, name)| Missing::State(name))
            .or_else(|| no_transaction.map(|(_, name)| Missing::Transaction(name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_found_by_their_types() {
        let mut state = StateMap::default();
        state.insert(7_u8).unwrap();
        state.insert("text").unwrap();
        assert_eq!(state.insert(8_u8), Err("u8"));
        assert_eq!((state.get::<u8>(), state.get::<u16>()), (Some(&7), None));

        let mut required = Requirements::default();
        required.state::<u8>();
        required.transaction::<String>();
        assert_eq!(required.missing::<String>(&state), None);
        assert_eq!(
            required.missing::<u8>(&state),
            Some(Missing::Transaction("alloc::string::String"))
        );
        required.state::<u16>();
        assert_eq!(
            required.missing::<String>(&state),
            Some(Missing::State("u16"))
        );
    }
}
