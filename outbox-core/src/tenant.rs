//! Says for which tenant a task works, and compares tenants.

use std::sync::Arc;

use uuid::Uuid;

/// The default name of the subject's field and of the header that have the tenant.
pub const DEFAULT_NAME: &str = "tenant";

tokio::task_local! {
    static SCOPE: TenantScope;
}

#[derive(Clone)]
enum TenantScope {
    /// The task handles a message without a tenant. A layer can still give the message one.
    Unset,
    Set(Option<Arc<str>>),
}

/// Runs `work` for a tenant. Call it in the middleware that has authenticated a request.
///
/// In `work`, each event gets the tenant, and `cancel`, `status`, `reply` and `saga` of the bus reach nothing of another tenant.
/// A handler already runs for the tenant of its message. A task that `work` spawns has no tenant.
///
/// ```
/// # extern crate outbox_core as outbox;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let tenant = outbox::with_tenant("acme", async || outbox::current_tenant()).await;
/// assert_eq!(tenant.as_deref(), Some("acme"));
/// # }
/// ```
///
/// The guide's page "Tenants" has an example with axum.
pub async fn with_tenant<F: Future>(
    tenant: impl Into<String>,
    // `publish` reads the tenant before its future is polled, so a future as the argument would have the wrong one.
    work: impl FnOnce() -> F,
) -> F::Output {
    let scope = TenantScope::Set(Some(tenant.into().into()));
    SCOPE.scope(scope, async { work().await }).await
}

/// Runs `work` without a tenant, for events and data that all tenants share.
pub async fn without_tenant<F: Future>(work: impl FnOnce() -> F) -> F::Output {
    SCOPE
        .scope(TenantScope::Set(None), async { work().await })
        .await
}

/// Returns the tenant of [`with_tenant`], or else that of the message which this task handles.
#[must_use]
pub fn current_tenant() -> Option<String> {
    current_or(None).as_deref().map(str::to_owned)
}

/// Returns the task's tenant. `of_message` counts if nothing has chosen one, as in a task that a handler has spawned.
pub(crate) fn current_or(of_message: Option<&Arc<str>>) -> Option<Arc<str>> {
    match SCOPE.try_with(TenantScope::clone) {
        Ok(TenantScope::Set(tenant)) => tenant,
        _ => of_message.cloned(),
    }
}

/// Runs the layers and the handler of a message for its tenant.
pub(crate) fn handling<F: Future>(
    tenant: Option<Arc<str>>,
    work: F,
) -> impl Future<Output = F::Output> {
    let scope = tenant.map_or(TenantScope::Unset, |tenant| TenantScope::Set(Some(tenant)));
    SCOPE.scope(scope, work)
}

/// Returns the index of the token that has the field `name` in a subject such as `shop.{tenant}.orders`.
pub(crate) fn token_index(template: &str, name: &str) -> Option<usize> {
    let field = |token| str::strip_circumfix(token, '{', '}');
    template
        .split('.')
        .position(|token| field(token) == Some(name))
}

/// Returns the value by which a row names its tenant.
#[must_use]
pub fn id(tenant: &str) -> Uuid {
    Uuid::new_v5(&Uuid::NAMESPACE_X500, tenant.as_bytes())
}

/// Returns whether two things belong to different tenants. A thing without a tenant fits each tenant.
#[must_use]
pub fn differ<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}
