//! Messages that a client library would not send.

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};

/// Publishes without any client library in the way. `headers` is the whole block, or empty.
///
/// # Panics
///
/// The server does not take the message.
pub async fn publish_raw(url: &str, subject: &[u8], headers: &[u8], payload: &[u8]) {
    let address = url.strip_prefix("nats://").expect("a NATS URL");
    let mut stream = BufReader::new(TcpStream::connect(address).await.expect("connect"));
    let mut info = String::new();
    stream.read_line(&mut info).await.expect("INFO");
    let mut out =
        b"CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true}\r\n".to_vec();
    let total = headers.len() + payload.len();
    if headers.is_empty() {
        out.extend(b"PUB ");
        out.extend(subject);
        out.extend(format!(" {total}\r\n").bytes());
    } else {
        out.extend(b"HPUB ");
        out.extend(subject);
        out.extend(format!(" {} {total}\r\n", headers.len()).bytes());
    }
    out.extend(headers);
    out.extend(payload);
    out.extend(b"\r\nPING\r\n");
    stream.write_all(&out).await.expect("write");
    let mut answer = String::new();
    stream.read_line(&mut answer).await.expect("an answer");
    assert_eq!(answer, "PONG\r\n");
}
