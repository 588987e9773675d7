//! Authenticates operators, checks their roles, and protects forms against cross-site request forgery (CSRF).
//!
//! Every request passes [`protect`]. A handler that acts on an operator's form reads the form as a [`VerifiedForm`].

mod access;
mod authenticator;
mod form;
mod middleware;
mod origin;
mod session;
pub(super) mod sign_in;
mod sign_outs;
mod throttle;

pub use self::access::{Access, AccessError, Operator, Role};
pub(super) use self::{
    authenticator::{Authenticated, Authenticator},
    form::{VerifiedForm, csrf_field},
    middleware::protect,
};
