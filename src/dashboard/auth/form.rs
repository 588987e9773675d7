//! Forms with CSRF protection.

use axum::{
    Form,
    extract::{FromRequest, Request},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use maud::{Markup, html};

use super::{access::Role, authenticator::Authenticated, session::secrets_match};
use crate::dashboard::document::refusal;

const CSRF_FIELD: &str = "csrf_token";

/// A form that one of the operator's own pages has sent. Every handler of a `POST` reads its fields from here.
pub(in crate::dashboard) struct VerifiedForm {
    pub(in crate::dashboard) user: Authenticated,
    fields: Vec<(String, String)>,
}

impl VerifiedForm {
    pub(in crate::dashboard) fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    pub(in crate::dashboard) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        let fields = self.fields.iter().filter(move |(field, _)| field == name);
        fields.map(|(_, value)| value.as_str())
    }

    /// Returns the response for an operator without `role`.
    pub(in crate::dashboard) fn forbidden(&self, role: Role) -> Option<Response> {
        let text = format!("This needs the role {role:?}. Nothing was changed.");
        (!self.user.has(role)).then(|| refusal(&self.user.urls, StatusCode::FORBIDDEN, &text))
    }
}

impl<S: Send + Sync> FromRequest<S> for VerifiedForm {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<Self, Response> {
        let user = request.extensions().get::<Authenticated>().cloned();
        let user = user.ok_or_else(|| StatusCode::UNAUTHORIZED.into_response())?;
        let fields = Form::from_request(request, state).await;
        let Form(fields) = fields.map_err(IntoResponse::into_response)?;
        let form = Self { user, fields };
        let sent = form.get(CSRF_FIELD).unwrap_or_default();
        let expected = form.user.csrf_token();
        if expected.is_some_and(|expected| !secrets_match(sent, &expected)) {
            let text = "This form belongs to another session, so nothing was changed. Load the page again, and repeat \
                        what you did.";
            return Err(refusal(&form.user.urls, StatusCode::FORBIDDEN, text));
        }
        Ok(form)
    }
}

/// The hidden field that [`VerifiedForm`] checks.
pub(in crate::dashboard) fn csrf_field(user: &Authenticated) -> Markup {
    html! {
        @if let Some(token) = user.csrf_token() { input type="hidden" name=(CSRF_FIELD) value=(token); }
    }
}
