//! Name server discovery through an HTTP endpoint. Without the Cargo feature `http-lookup`, a stub returns an error.

#[cfg(feature = "http-lookup")]
mod http;

#[cfg(feature = "http-lookup")]
pub(crate) use http::fetch_endpoint;

/// The setting's name in errors.
pub(crate) const ENDPOINT: &str = "name server endpoint";

#[cfg(not(feature = "http-lookup"))]
pub(crate) async fn fetch_endpoint(_: &str, _: std::time::Duration) -> crate::Result<String> {
    Err(crate::features::missing("http-lookup", ENDPOINT))
}
