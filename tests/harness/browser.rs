//! A real browser, used as a person does.

use std::time::Duration;

use axum::http::Method;
use fantoccini::actions::{InputSource, KeyAction, KeyActions};
use fantoccini::elements::Element;
use fantoccini::wd::WebDriverCompatibleCommand;
use fantoccini::{Client, ClientBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use serde_json::{Value, json};
use url::Url;

use crate::startup::start_on_free_port;
use crate::{Recipe, ServerProcess, WorkDir, eventually, program};

const DEADLINE: Duration = Duration::from_secs(60);

/// Keys as `WebDriver` names them.
pub mod keys {
    /// The key to the next control.
    pub const TAB: char = '\u{e004}';
    /// The key that presses a focused control.
    pub const ENTER: char = '\u{e007}';
}

/// Chromium without a window; killed on drop.
#[derive(Debug)]
pub struct Browser {
    // Fields drop in order: the processes end before their directory goes.
    _process: ServerProcess,
    _dir: WorkDir,
    client: Client,
}

impl Browser {
    /// Starts a browser that has visited no page. It finds every host of the domain `test` on this machine, and accepts
    /// any certificate.
    ///
    /// # Panics
    ///
    /// When Chromium or its driver is not installed, or does not start.
    pub async fn start() -> Self {
        let dir = WorkDir::new("browser");
        let recipe = |port: u16| {
            let mut recipe = Recipe::new(program("chromium", "chromedriver"), dir.path());
            recipe.envs = vec![("HOME".into(), dir.path().into())];
            recipe.args([format!("--port={port}")])
        };
        let (process, port) = start_on_free_port(recipe, async |_| Ok(())).await;
        let profile = format!("--user-data-dir={}", dir.path().join("profile").display());
        let mut arguments = vec![
            "--headless=new",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-dev-shm-usage",
            "--disable-gpu",
            "--host-resolver-rules=MAP *.test 127.0.0.1",
            "--no-proxy-server",
            &profile,
        ];
        // The sandbox does not start as root.
        if rustix::process::geteuid().is_root() {
            arguments.push("--no-sandbox");
        }
        let binary = program("chromium", "chromium");
        let capabilities = [
            ("acceptInsecureCerts", json!(true)),
            (
                "goog:chromeOptions",
                json!({ "binary": binary, "args": arguments }),
            ),
        ];
        let capabilities = capabilities.map(|(name, value)| (name.to_owned(), value));
        let client = ClientBuilder::new(HttpConnector::new())
            .capabilities(capabilities.into_iter().collect())
            .connect(&format!("http://127.0.0.1:{port}"))
            .await;
        Self {
            _process: process,
            _dir: dir,
            client: client.expect("a session"),
        }
    }

    /// Opens a page.
    ///
    /// # Panics
    ///
    /// When it does not load.
    pub async fn open(&self, url: &str) {
        self.client.goto(url).await.expect("the page");
    }

    /// Runs a script in the page, and returns its value.
    ///
    /// # Panics
    ///
    /// When it fails.
    pub async fn run(&self, script: &str, arguments: &[&str]) -> Value {
        let arguments = arguments.iter().map(|argument| json!(argument)).collect();
        let value = self.client.execute(script, arguments).await;
        value.expect("the script's value")
    }

    async fn text(&self) -> String {
        // A page that is being replaced has no text.
        let text = self
            .client
            .execute("return document.body.innerText", Vec::new());
        let text = text.await.unwrap_or_default();
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Whether a text can be seen on the page now.
    pub async fn shows(&self, text: &str) -> bool {
        self.text().await.contains(text)
    }

    /// Waits until a text can be seen on the page.
    pub async fn sees(&self, text: &str) {
        eventually(text, DEADLINE, async || {
            let page = self.text().await;
            if page.contains(text) {
                Ok(())
            } else {
                Err(page)
            }
        })
        .await;
    }

    /// Clicks the first visible link or button that begins with a text, and waits for the next page.
    pub async fn click(&self, text: &str) {
        // A live update could turn the found link into another one before the click. So the updates end here.
        let find = "window.isOldPage = true; const found = [...document.querySelectorAll('a, button')]\
                    .find(part => part.checkVisibility() && part.textContent.trim().startsWith(arguments[0])); \
                    if (found) window.morph = () => {}; return found";
        eventually(text, DEADLINE, async || {
            let found = self.client.execute(find, vec![json!(text)]).await;
            let found = found.map_err(|error| error.to_string())?;
            let id = found
                .as_object()
                .and_then(|part| part.values().next()?.as_str());
            let Some(id) = id else {
                return Err(self.text().await);
            };
            let element = Element::from_element_id(self.client.clone(), id.to_owned().into());
            element.click().await.map_err(|error| error.to_string())
        })
        .await;
        // The driver can return before a form's request has begun.
        let is_loaded = "return !window.isOldPage && document.readyState === 'complete'";
        eventually("the next page", DEADLINE, async || {
            let loaded = self.client.execute(is_loaded, Vec::new()).await;
            loaded.is_ok_and(|loaded| loaded == true)
        })
        .await;
    }

    /// Types into the control that has the focus.
    ///
    /// # Panics
    ///
    /// When the browser does not answer.
    pub async fn type_keys(&self, text: &str) {
        let mut keys = KeyActions::new("keyboard".to_owned());
        for value in text.chars() {
            keys = keys
                .then(KeyAction::Down { value })
                .then(KeyAction::Up { value });
        }
        let pressed = self.client.perform_actions(keys).await;
        pressed.expect("the keys are pressed");
    }

    /// Moves the focus with the Tab key to a control that begins with a text.
    ///
    /// # Panics
    ///
    /// When the keyboard does not reach it.
    pub async fn tab_to(&self, text: &str) {
        for _ in 0..100 {
            self.type_keys(&keys::TAB.to_string()).await;
            let focused = self
                .run("return document.activeElement.textContent.trim()", &[])
                .await;
            if focused
                .as_str()
                .is_some_and(|focused| focused.starts_with(text))
            {
                return;
            }
        }
        panic!("the keyboard does not reach {text:?}");
    }

    /// Sets the size of the page, and whether it is dark.
    ///
    /// # Panics
    ///
    /// When the browser does not answer.
    pub async fn show_as(&self, width: u32, height: u32, dark: bool) {
        let scheme = if dark { "dark" } else { "light" };
        for (command, settings) in [
            (
                "Emulation.setDeviceMetricsOverride",
                json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false }),
            ),
            (
                "Emulation.setEmulatedMedia",
                json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] }),
            ),
        ] {
            let set = self.client.issue_cmd(DevTools(command, settings)).await;
            set.expect("it is set");
        }
    }
}

/// A command of Chromium's own protocol, with its parameters.
#[derive(Debug)]
struct DevTools(&'static str, Value);

impl WebDriverCompatibleCommand for DevTools {
    fn endpoint(&self, base: &Url, session: Option<&str>) -> Result<Url, url::ParseError> {
        let session = session.unwrap_or_default();
        base.join(&format!("session/{session}/goog/cdp/execute"))
    }

    fn method_and_body(&self, _: &Url) -> (Method, Option<String>) {
        let body = json!({ "cmd": self.0, "params": self.1 });
        (Method::POST, Some(body.to_string()))
    }
}
