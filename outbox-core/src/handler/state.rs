//! This module stores the application's state by type, and checks that the handlers get the state that they need.

use std::{
    any::{Any, TypeId, type_name},
    fmt,
    sync::Arc,
};

use crate::store::InboxStore;

/// The values that were given to the runtime, one of each type.
#[derive(Clone, Default)]
pub(crate) struct StateMap(Arc<Vec<StateValue>>);

#[derive(Clone)]
struct StateValue {
    id: TypeId,
    name: &'static str,
    value: Arc<dyn Any + Send + Sync>,
}

impl StateMap {
    /// Adds a value. If the map already has a value of this type, the error is the type's name.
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
        values.push(StateValue {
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

    /// Returns the type names of all values.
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
    state: Vec<RequiredType>,
    /// The part of `state` that the handler takes as `State`, where a pool would be a mistake.
    state_arguments: Vec<RequiredType>,
    transaction: Vec<RequiredType>,
}

#[derive(Debug)]
struct RequiredType {
    id: TypeId,
    name: &'static str,
}

impl RequiredType {
    fn of<T: 'static>() -> Self {
        Self {
            id: TypeId::of::<T>(),
            name: type_name::<T>(),
        }
    }
}

impl Requirements {
    /// Requires a `T` that was passed to [`Runtime::state`](../struct.Runtime.html#method.state).
    pub fn state<T: 'static>(&mut self) {
        self.state.push(RequiredType::of::<T>());
    }

    pub(super) fn state_argument<T: 'static>(&mut self) {
        self.state::<T>();
        self.state_arguments.push(RequiredType::of::<T>());
    }

    /// Requires a transaction of type `T`.
    pub fn transaction<T: 'static>(&mut self) {
        self.transaction.push(RequiredType::of::<T>());
    }

    /// Requires a transaction that the store lends as a `T`, for an argument of the type `Argument`.
    #[doc(hidden)]
    pub fn transaction_for<T: 'static, Argument>(&mut self) {
        self.transaction.push(RequiredType {
            id: TypeId::of::<T>(),
            name: type_name::<Argument>(),
        });
    }

    /// Returns the name of the first required type that `state` lacks.
    pub(crate) fn missing_state(&self, state: &StateMap) -> Option<&'static str> {
        let is_provided =
            |required: &&RequiredType| state.0.iter().any(|value| value.id == required.id);
        let missing = self.state.iter().find(|required| !is_provided(required));
        missing.map(|required| required.name)
    }

    /// Returns the type that selects the library of the handler's transaction. Without one, each library will do.
    pub(crate) fn borrowed<S: InboxStore>(&self) -> Option<TypeId> {
        self.specific::<S>().next().map(|required| required.id)
    }

    /// Checks that one transaction of `store` serves all arguments. The error continues "the handler ..".
    pub(crate) fn check_transaction<S: InboxStore>(&self, store: &S) -> Result<(), String> {
        let mut arguments = self.state_arguments.iter();
        if !self.transaction.is_empty()
            && let Some(RequiredType { name, .. }) = arguments.find(|state| S::is_pool(state.id))
        {
            return Err(format!(
                "takes a transaction and `State<{name}>`, and a retry would repeat each write through that pool: use the \
                 transaction. If the handler only reads through the pool, or its writes may repeat, take `MayRepeat<{name}>`"
            ));
        }
        let mut specific = self.specific::<S>();
        let Some(RequiredType { id, name }) = specific.next() else {
            return Ok(());
        };
        if let Some(other) = specific.find(|other| other.id != *id) {
            return Err(format!(
                "borrows a `{name}` and a `{}`, and has only one transaction: let your own argument borrow an \
                 `AnyTransaction`",
                other.name
            ));
        }
        let lendable = store.check_lendable(*id);
        lendable.map_err(|why| format!("borrows a `{name}`, and {why}"))
    }

    /// Returns the required types of transaction that only one library has.
    fn specific<S: InboxStore>(&self) -> impl Iterator<Item = &RequiredType> {
        let any = TypeId::of::<S::Tx>();
        self.transaction
            .iter()
            .filter(move |required| required.id != any)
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
        assert_eq!(required.missing_state(&state), None);
        required.state::<u16>();
        assert_eq!(required.missing_state(&state), Some("u16"));
    }
}
