//! The procedures and the code of the documentation.

mod defaults;
mod own_table;
pub(crate) mod procedures;
pub(crate) mod recipes;
mod tenants;
