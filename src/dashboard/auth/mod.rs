//! Authentication, roles and CSRF protection.

mod access;
mod authenticator;
mod form;
mod middleware;
mod origin;
mod session;
pub(super) mod sign_in;
mod throttle;

pub use self::access::{Access, AccessError, Operator, Role};
pub(super) use self::{
    authenticator::{Authenticated, Authenticator},
    form::{VerifiedForm, csrf_field},
    middleware::protect,
};
