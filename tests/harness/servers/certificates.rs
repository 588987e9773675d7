//! Certificates for servers and clients with TLS.

use std::process::Command;

use crate::{WorkDir, program};

/// The files of an authority, and of one certificate that it has signed.
#[derive(Debug)]
pub struct Certificates {
    /// The authority's certificate.
    pub ca: String,
    /// The signed certificate.
    pub certificate: String,
    /// The key of the signed certificate.
    pub key: String,
    _folder: WorkDir,
}

impl Certificates {
    /// Creates a certificate for `names`, such as `DNS:localhost,IP:127.0.0.1`.
    ///
    /// # Panics
    ///
    /// When openssl is not installed, or fails.
    #[must_use]
    pub fn new(names: &str) -> Self {
        let folder = WorkDir::new("certificates");
        for request in [
            "-subj /CN=authority -keyout ca.key -out ca.pem",
            &format!(
                "-subj /CN=shop -keyout shop.key -out shop.pem -CA ca.pem -CAkey ca.key \
                 -addext basicConstraints=CA:FALSE -addext subjectAltName={names}"
            ),
        ] {
            let openssl = Command::new(program("openssl", "openssl"))
                .args(
                    "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes".split(' '),
                )
                .args(request.split(' '))
                .current_dir(folder.path())
                .output()
                .expect("run openssl");
            assert!(openssl.status.success(), "{openssl:?}");
        }
        let path = |name| folder.path().join(name).display().to_string();
        Self {
            ca: path("ca.pem"),
            certificate: path("shop.pem"),
            key: path("shop.key"),
            _folder: folder,
        }
    }

    /// The block `tls` of a NATS server, with further `settings`.
    #[must_use]
    pub fn nats_block(&self, settings: &str) -> String {
        let Self {
            ca,
            certificate,
            key,
            ..
        } = self;
        format!(
            "tls {{ ca_file: {ca:?}, cert_file: {certificate:?}, key_file: {key:?}\n{settings} }}"
        )
    }
}
