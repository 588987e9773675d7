//! A real browser, used as a person does.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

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
    port: u16,
    session: String,
}

impl Browser {
    /// Starts a browser that has visited no page.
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
        let (process, port) = start_on_free_port(recipe, async |port| {
            request(port, "GET", "/status", &Value::Null)
                .await
                .map(drop)
        })
        .await;
        let profile = format!("--user-data-dir={}", dir.path().join("profile").display());
        let mut arguments = vec![
            "--headless=new",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-dev-shm-usage",
            "--disable-gpu",
            &profile,
        ];
        // The sandbox does not start as root.
        if rustix::process::geteuid().is_root() {
            arguments.push("--no-sandbox");
        }
        let binary = program("chromium", "chromium");
        let wanted = json!({ "capabilities": { "alwaysMatch": {
            "browserName": "chrome", "goog:chromeOptions": { "binary": binary, "args": arguments }
        } } });
        let session = request(port, "POST", "/session", &wanted).await;
        let session = session.expect("a session")["sessionId"]
            .as_str()
            .expect("its id")
            .to_owned();
        Self {
            _process: process,
            _dir: dir,
            port,
            session,
        }
    }

    async fn ask(&self, path: &str, body: Value) -> Result<Value, String> {
        let path = format!("/session/{}/{path}", self.session);
        request(self.port, "POST", &path, &body).await
    }

    /// Opens a page.
    ///
    /// # Panics
    ///
    /// When it does not load.
    pub async fn open(&self, url: &str) {
        self.ask("url", json!({ "url": url }))
            .await
            .expect("the page");
    }

    /// Runs a script in the page, and returns its value.
    ///
    /// # Panics
    ///
    /// When it fails.
    pub async fn run(&self, script: &str, arguments: &[&str]) -> Value {
        let body = json!({ "script": script, "args": arguments });
        self.ask("execute/sync", body)
            .await
            .expect("the script's value")
    }

    async fn text(&self) -> String {
        let text = self.run("return document.body.innerText", &[]).await;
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

    /// Clicks the first visible link or button that begins with a text.
    pub async fn click(&self, text: &str) {
        let find = "return [...document.querySelectorAll('a, button, summary')]\
                    .find(part => part.checkVisibility() && part.textContent.trim().startsWith(arguments[0]))";
        eventually(text, DEADLINE, async || {
            let found = self.run(find, &[text]).await;
            let id = found
                .as_object()
                .and_then(|part| part.values().next()?.as_str().map(str::to_owned));
            let id = id.ok_or("there is none")?;
            // It can be replaced just before the click.
            self.ask(&format!("element/{id}/click"), json!({})).await
        })
        .await;
    }

    /// Types into the control that has the focus.
    ///
    /// # Panics
    ///
    /// When the browser does not answer.
    pub async fn type_keys(&self, text: &str) {
        let keys = text.chars().flat_map(|key| {
            ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key.to_string() }))
        });
        let keys = json!({ "type": "key", "id": "keyboard", "actions": keys.collect::<Vec<_>>() });
        self.ask("actions", json!({ "actions": [keys] }))
            .await
            .expect("the keys are pressed");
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
            let body = json!({ "cmd": command, "params": settings });
            self.ask("goog/cdp/execute", body).await.expect("it is set");
        }
    }

    /// A picture of the page, as PNG.
    ///
    /// # Panics
    ///
    /// When the browser does not answer.
    pub async fn picture(&self) -> Vec<u8> {
        let body = json!({ "cmd": "Page.captureScreenshot", "params": {} });
        let picture = self.ask("goog/cdp/execute", body).await.expect("a picture");
        let data = picture["data"].as_str().expect("its data");
        BASE64_STANDARD.decode(data).expect("valid data")
    }
}

/// Sends a command to the driver, and returns the value of the answer.
async fn request(port: u16, method: &str, path: &str, body: &Value) -> Result<Value, String> {
    let body = match body {
        Value::Null => String::new(),
        body => body.to_string(),
    };
    let exchange = async {
        let mut connection = TcpStream::connect(("127.0.0.1", port)).await?;
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
            body.len()
        );
        connection
            .write_all(format!("{head}{body}").as_bytes())
            .await?;
        // The driver leaves the connection open.
        let mut connection = BufReader::new(connection);
        let (mut head, mut length) = (String::new(), 0);
        while connection.read_line(&mut head).await? > 2 {
            let line = head.lines().last().unwrap_or_default().to_ascii_lowercase();
            if let Some(value) = line.strip_prefix("content-length:") {
                length = value.trim().parse().unwrap_or(0);
            }
        }
        let mut body = vec![0; length];
        connection.read_exact(&mut body).await?;
        Ok::<_, std::io::Error>((head, body))
    };
    let (head, body) = exchange.await.map_err(|error| error.to_string())?;
    let body: Value = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
    if head.contains(" 200 ") {
        Ok(body["value"].clone())
    } else {
        Err(body["value"].to_string())
    }
}
