//! Defines the address of a saga.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Names one saga. As a text, the address is the three fields, joined by blanks. Only the key can contain a blank.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SagaAddress {
    /// The service that has the saga.
    pub service: String,
    /// The name in `#[saga(name = ..)]`.
    pub name: String,
    /// The saga's key.
    pub key: String,
}

impl SagaAddress {
    /// Reads an address. Returns `None` for any other text, such as the name of a service.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (service, rest) = text.split_once(' ')?;
        let (name, key) = rest.split_once(' ')?;
        Some(Self {
            service: service.to_owned(),
            name: name.to_owned(),
            key: key.to_owned(),
        })
    }
}

impl fmt::Display for SagaAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.service, self.name, self.key)
    }
}
