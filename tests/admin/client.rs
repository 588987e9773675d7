//! A client of the dashboard that needs no browser.

use std::net::SocketAddr;

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::ConnectInfo,
    http::{HeaderMap, Request, StatusCode, header},
};
use outbox::{
    Bus,
    admin::Admin,
    dashboard::{Access, Role, dashboard},
};
use outbox_tests::{Database, TestDatabase, eventually};
use tower::ServiceExt;
use url::form_urlencoded;

use crate::support::shop::{DEADLINE, Shop};

pub(crate) const TOKEN: &str = "9f1c47be02d86a35c7e4b09d5a1f8263";
pub(crate) const PREFIX: &str = "/admin/outbox";
pub(crate) const ORIGIN: &str = "https://ops.test";

pub(crate) type Fields = Vec<(String, String)>;

/// Sends the requests that a browser would send.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) app: Router,
    pub(crate) cookie: String,
    pub(crate) origin: &'static str,
    pub(crate) address: [u8; 4],
}

pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) html: String,
}

impl Answer {
    #[track_caller]
    pub(crate) fn has(&self, text: &str) -> &Self {
        assert!(self.html.contains(text), "no {text:?} in {}", self.html);
        self
    }

    #[track_caller]
    pub(crate) fn lacks(&self, text: &str) -> &Self {
        assert!(!self.html.contains(text), "{text:?} in {}", self.html);
        self
    }

    pub(crate) fn location(&self) -> &str {
        assert_eq!(self.status, StatusCode::SEE_OTHER, "{}", self.html);
        self.headers[header::LOCATION].to_str().unwrap()
    }

    /// The path and the fields that a click on a button sends.
    pub(crate) fn form(&self, label: &str) -> (String, Fields) {
        let attribute = |tag: &str, name: &str| {
            let (_, value) = tag.split_once(&format!(" {name}=\""))?;
            let value = value.split('"').next()?;
            let value = value.replace("&lt;", "<").replace("&gt;", ">");
            Some(value.replace("&quot;", "\"").replace("&amp;", "&"))
        };
        // "Discard" means the button "Discard…" if the page has one, and not "Discard all…".
        let whole = format!(">{label}…");
        let text = if self.html.contains(&whole) {
            whole
        } else {
            format!(">{label}")
        };
        let is_button = |tag: &str| tag.starts_with("button") && tag.contains(&text);
        let forms = self.html.split("<form").skip(1);
        let mut forms = forms.filter_map(|form| form.split("</form>").next());
        let form = forms.find(|form| form.split('<').any(is_button));
        let form = form.unwrap_or_else(|| panic!("no button {label:?} in {}", self.html));
        let tags = form
            .split('<')
            .filter(|tag| tag.contains("type=\"hidden\"") || is_button(tag));
        let fields =
            tags.filter_map(|tag| Some((attribute(tag, "name")?, attribute(tag, "value")?)));
        let button = form.split('<').find(|tag| is_button(tag)).unwrap();
        let path = attribute(button, "formaction").or_else(|| attribute(form, "action"));
        (path.unwrap(), fields.collect())
    }
}

impl Client {
    pub(crate) fn of(app: Router) -> Self {
        Self {
            app,
            cookie: String::new(),
            origin: ORIGIN,
            address: [10, 0, 0, 1],
        }
    }

    /// The dashboard below a prefix, as in a user's service.
    pub(crate) fn new(pages: Router) -> Self {
        Self::of(Router::new().nest_service(PREFIX, pages))
    }

    pub(crate) async fn signed_in(shop: &Shop) -> Self {
        Self::as_admin(shop.bus.admin().broker(shop.broker.clone())).await
    }

    pub(crate) async fn as_admin(admin: Admin) -> Self {
        let mut client = Self::new(dashboard(
            admin,
            Access::token("ann", TOKEN, Role::Admin).unwrap(),
        ));
        client.sign_in(TOKEN, "/").await.location();
        client
    }

    pub(crate) async fn send(
        &mut self,
        request: axum::http::request::Builder,
        body: String,
    ) -> Answer {
        let request = request
            .header(header::HOST, "ops.test")
            .header(header::COOKIE, &self.cookie)
            .extension(ConnectInfo(SocketAddr::from((self.address, 1))));
        let response = self
            .app
            .clone()
            .oneshot(request.body(Body::from(body)).unwrap());
        let (head, body) = response.await.unwrap().into_parts();
        if let Some(cookie) = head.headers.get(header::SET_COOKIE) {
            self.cookie = cookie
                .to_str()
                .unwrap()
                .split(';')
                .next()
                .unwrap()
                .to_owned();
        }
        let html = String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().to_vec()).unwrap();
        if !html.is_empty() {
            let policy = head.headers[header::CONTENT_SECURITY_POLICY]
                .to_str()
                .unwrap();
            assert!(
                policy.starts_with("default-src 'none'") && !policy.contains("unsafe"),
                "{policy}"
            );
        }
        assert!(
            !html.contains("<script>alert") && !html.contains('\u{202e}'),
            "{html}"
        );
        Answer {
            status: head.status,
            headers: head.headers,
            html,
        }
    }

    pub(crate) async fn follow(&mut self, address: &str) -> Answer {
        self.send(Request::get(address), String::new()).await
    }

    pub(crate) async fn get(&mut self, page: &str) -> Answer {
        self.follow(&format!("{PREFIX}{page}")).await
    }

    pub(crate) async fn sees(&self, page: &str, text: &str) -> Answer {
        eventually(text, DEADLINE, async || {
            let answer = self.clone().get(page).await;
            if answer.html.contains(text) {
                Ok(answer)
            } else {
                Err(answer.html)
            }
        })
        .await
    }

    /// Sends a form. `typed` replaces or adds fields.
    pub(crate) async fn submit(
        &mut self,
        (path, mut fields): (String, Fields),
        typed: &[(&str, &str)],
    ) -> Answer {
        fields.retain(|(name, _)| typed.iter().all(|(other, _)| other != name));
        let body = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(fields)
            .extend_pairs(typed)
            .finish();
        let request = Request::post(path)
            .header(header::ORIGIN, self.origin)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        self.send(request, body).await
    }

    pub(crate) async fn sign_in(&mut self, token: &str, next: &str) -> Answer {
        let form = (format!("{PREFIX}/sign-in"), Vec::new());
        self.submit(form, &[("token", token), ("next", next)]).await
    }

    /// Clicks a button, confirms `question`, and returns the next page.
    pub(crate) async fn change(
        &mut self,
        page: &Answer,
        button: &str,
        typed: &[(&str, &str)],
        question: &str,
    ) -> Answer {
        let asked = self.submit(page.form(button), typed).await;
        let applied = self
            .submit(asked.form(question), &[("reason", "a test")])
            .await;
        self.follow(applied.location()).await
    }
}

pub(crate) async fn empty_service() -> (Bus, TestDatabase) {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    (bus, db)
}
