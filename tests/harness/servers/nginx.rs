//! A reverse proxy with TLS.

use std::process::Command;

use crate::{Recipe, ServerProcess, WorkDir, program, startup::start_on_free_port};

/// An nginx with a self-signed certificate; killed on drop.
#[derive(Debug)]
pub struct Nginx {
    // Fields drop in order: the process ends before its directory goes.
    _process: ServerProcess,
    _dir: WorkDir,
    port: u16,
}

impl Nginx {
    /// Starts one whose only `server` block contains `locations`. All other settings are the defaults.
    ///
    /// # Panics
    ///
    /// When nginx or OpenSSL is not installed, or nginx does not start.
    pub async fn start(locations: &str) -> Self {
        let dir = WorkDir::new("nginx");
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=ops.test \
                       -keyout key.pem -out certificate.pem";
        let openssl = Command::new(program("openssl", "openssl"))
            .args(request.split(' '))
            .current_dir(dir.path())
            .output()
            .expect("run openssl");
        assert!(openssl.status.success(), "{openssl:?}");
        let recipe = |port| {
            // The built-in folders need root.
            let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
            let folders = folders
                .map(|name| format!("{name}_temp_path {name};"))
                .concat();
            let text = format!(
                "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}\n\
                 http {{ access_log off; {folders}\n\
                 server {{ listen 127.0.0.1:{port} ssl; ssl_certificate certificate.pem; ssl_certificate_key key.pem;\n\
                 {locations} }} }}\n"
            );
            std::fs::write(dir.path().join("nginx.conf"), text)
                .expect("write the configuration of nginx");
            Recipe::new(program("nginx", "nginx"), dir.path())
                .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
                .args([dir.path()])
        };
        let (process, port) = start_on_free_port(recipe, async |_| Ok(())).await;
        Self {
            _process: process,
            _dir: dir,
            port,
        }
    }

    /// The origin at which a [`Browser`](crate::Browser) finds it.
    #[must_use]
    pub fn origin(&self) -> String {
        format!("https://ops.test:{}", self.port)
    }
}
