//! The HTTP client with which the benchmarks reach servers on this machine.

/// A client that keeps its connection to one port.
pub(crate) struct HttpClient {
    client: reqwest::Client,
    port: u16,
}

impl HttpClient {
    pub(crate) fn new(port: u16) -> Self {
        Self { client: reqwest::Client::builder().no_proxy().build().expect("the settings are valid"), port }
    }

    /// Returns the body of a successful response.
    pub(crate) async fn request(&self, method: &str, target: &str, body: &[u8]) -> Result<Vec<u8>, String> {
        let request = self
            .client
            .request(method.parse().expect("the method is valid"), format!("http://127.0.0.1:{}{target}", self.port));
        let describe = |fault| format!("{target}: {fault:?}");
        let response =
            request.header("accept", "application/csv").body(body.to_vec()).send().await.map_err(describe)?;
        let status = response.status();
        let answer = response.bytes().await.map_err(describe)?;
        if status.is_success() {
            Ok(answer.into())
        } else {
            Err(format!("{status} {}", String::from_utf8_lossy(&answer)))
        }
    }
}

/// Encodes the value of a URL parameter.
pub(crate) fn percent_encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}
