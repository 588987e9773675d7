//! Writes and compares the columns that have the hash of a row's tenant.
//!
//! The tenant is no part of a key. A row without a tenant, such as each row of release 0.1, fits each tenant.

use outbox_core::{
    tenant::{differ, id},
    wire,
};
use sea_orm::DbBackend;
use uuid::Uuid;

use super::dialect::{Column, Fragment, Items, literal, sql};

/// Returns the column `name` for rows with these tenants, or `None` if no row has one.
pub(crate) fn column(
    backend: DbBackend,
    name: &'static str,
    tenants: impl Iterator<Item = Option<Uuid>> + Clone,
) -> Option<Column> {
    tenants.clone().flatten().next()?;
    // `Items` cannot hold NULL, so the nil id stands for a missing tenant.
    let items = Items::Ids(tenants.map(Option::unwrap_or_default).collect());
    let nil = literal::id(backend, Uuid::nil());
    Some(Column::around(name, items, |tenant| {
        sql!("NULLIF({tenant}, {nil})")
    }))
}

/// Returns `AND` with the condition that a row belongs to no other tenant. The text is empty without a tenant.
pub(crate) fn and_fits(column: &'static str, tenant: Option<Uuid>) -> Fragment {
    let condition = tenant.map(|tenant| sql!(" AND COALESCE({column}, ${tenant}) = ${tenant}"));
    condition.unwrap_or_else(|| sql!(""))
}

/// Works like [`and_fits`], without parameters.
pub(crate) fn and_fits_literal(
    backend: DbBackend,
    column: &'static str,
    tenant: Option<Uuid>,
) -> Fragment {
    let tenant = tenant.map(|tenant| literal::id(backend, tenant));
    tenant
        .map(|tenant| sql!(" AND COALESCE({column}, {tenant}) = {tenant}"))
        .unwrap_or_default()
}

/// Returns whether the column `headers` of an event or a dead letter states another tenant.
pub(crate) fn differs_in(headers: &str, tenant: Option<Uuid>) -> bool {
    let stated = || wire::stated_tenant_of_row(headers).as_deref().map(id);
    tenant.is_some() && differ(stated(), tenant)
}
