//! Holds the credentials of a connection, and keeps their secrets out of `Debug` output.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use async_nats::ConnectOptions;

#[derive(Clone)]
pub(crate) enum Credentials {
    UserAndPassword {
        user: String,
        password: String,
    },
    /// The file is read again for every connection, so the password may change while the process runs.
    UserAndPasswordFile {
        user: String,
        path: PathBuf,
    },
    Token(String),
    NKey(String),
    /// A `.creds` file. It is read again for every connection, so it may be replaced while the process runs.
    File(PathBuf),
    Text(String),
}

impl Credentials {
    pub(crate) async fn apply(&self, options: ConnectOptions) -> io::Result<ConnectOptions> {
        Ok(match self.clone() {
            Self::UserAndPassword { user, password } => options.user_and_password(user, password),
            Self::UserAndPasswordFile { user, path } => {
                options.user_and_password(user, read_text(&path).await?.trim_end().to_owned())
            }
            Self::Token(token) => options.token(token),
            Self::NKey(seed) => options.nkey(seed.trim().to_owned()),
            Self::File(path) => options.credentials(&tidy(&read_text(&path).await?))?,
            Self::Text(text) => options.credentials(&tidy(&text))?,
        })
    }
}

/// The parser of async-nats needs a line break after each line, and no blank before it.
fn tidy(credentials: &str) -> String {
    credentials
        .trim_start_matches('\u{feff}')
        .lines()
        .flat_map(|line| [line.trim(), "\n"])
        .collect()
}

/// Reads a file as editors save it: in UTF-8, or with a BOM also in UTF-16.
async fn read_text(path: &Path) -> io::Result<String> {
    let bytes = tokio::fs::read(path).await?;
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(&bytes);
    if has_errors || text.contains('\0') {
        return Err(io::Error::other("it is not saved as UTF-8"));
    }
    if text.trim().is_empty() {
        return Err(io::Error::other("it is empty"));
    }
    Ok(text.into_owned())
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UserAndPassword { user, .. } => write!(f, "user {user:?}"),
            Self::UserAndPasswordFile { user, path } => {
                write!(f, "user {user:?} with password file {}", path.display())
            }
            Self::Token(_) => f.write_str("token"),
            Self::NKey(_) => f.write_str("nkey"),
            Self::File(path) => write!(f, "credentials file {}", path.display()),
            Self::Text(_) => f.write_str("credentials"),
        }
    }
}
