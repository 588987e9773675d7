//! Protects forms against cross-site request forgery (CSRF). Each form carries a token that belongs to the session.

use axum::{
    Form,
    extract::{FromRequest, Request},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use maud::{Html, html};

use super::{access::Role, authenticator::Authenticated, session::secrets_match};
use crate::dashboard::document::{refusal, refusal_with};

const CSRF_FIELD: &str = "csrf_token";

type FormFields = Vec<(String, String)>;

/// A form that one of the operator's own pages has sent. The extractor refuses a form with a wrong CSRF token.
pub(in crate::dashboard) struct VerifiedForm {
    pub(in crate::dashboard) user: Authenticated,
    fields: FormFields,
}

impl VerifiedForm {
    pub(in crate::dashboard) fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    pub(in crate::dashboard) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        let fields = self.fields.iter().filter(move |(field, _)| field == name);
        fields.map(|(_, value)| value.as_str())
    }

    /// Returns a refusal if the operator lacks `role`, and `None` if the operator may continue.
    pub(in crate::dashboard) fn forbidden(&self, role: Role) -> Option<Response> {
        let text = format!("This needs the role {role:?}. Nothing was changed.");
        (!self.user.has(role)).then(|| refusal(&self.user.urls, StatusCode::FORBIDDEN, &text))
    }
}

impl<S: Send + Sync> FromRequest<S> for VerifiedForm {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<Self, Response> {
        let Some(user) = request.extensions().get::<Authenticated>().cloned() else {
            return Err(StatusCode::UNAUTHORIZED.into_response());
        };
        let Form(fields): Form<FormFields> = Form::from_request(request, state)
            .await
            .map_err(IntoResponse::into_response)?;
        // Browsers send each line break as CR LF, which would change the lines of a payload that were not edited.
        let fields = fields.into_iter().map(|(name, value)| match &*name {
            "payload" => (name, value.replace("\r\n", "\n")),
            _ => (name, value),
        });
        let form = Self {
            user,
            fields: fields.collect(),
        };
        let sent = form.get(CSRF_FIELD).unwrap_or_default();
        let expected = form.user.csrf_token();
        if expected.is_some_and(|expected| !secrets_match(sent, &expected)) {
            let text = "This form belongs to another session, so nothing was changed. Load the page again, and repeat \
                        what you did.";
            return Err(refusal_with(
                &form.user.urls,
                StatusCode::FORBIDDEN,
                text,
                &typed_texts(&form.fields),
            ));
        }
        Ok(form)
    }
}

/// Renders what the operator has typed into the form of a refused `request`, so that it can be copied.
pub(super) async fn typed_into(request: Request) -> Html {
    let is_form = !request.method().is_safe();
    match Form::<FormFields>::from_request(request, &()).await {
        Ok(Form(fields)) if is_form => typed_texts(&fields),
        _ => html! {},
    }
}

fn typed_texts(fields: &FormFields) -> Html {
    let typed = fields
        .iter()
        .filter(|(name, value)| matches!(&**name, "payload" | "reason") && !value.is_empty());
    html! { @for (name, value) in typed { p { "The " (name) " that you have typed:" } pre.error { (value.replace("\r\n", "\n")) } } }
}

/// Renders the hidden field with the CSRF token that [`VerifiedForm`] checks.
pub(in crate::dashboard) fn csrf_field(user: &Authenticated) -> Html {
    html! {
        @if let Some(token) = user.csrf_token() { input type="hidden" name=(CSRF_FIELD) value=(token); }
    }
}
