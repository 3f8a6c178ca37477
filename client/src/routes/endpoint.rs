//! Downloads the name servers' addresses from a configured HTTP URL, the *endpoint*.

#[cfg(feature = "http-lookup")]
mod http;

#[cfg(feature = "http-lookup")]
pub(crate) use http::fetch_endpoint;

/// How error messages refer to the client setting that holds the URL.
pub(crate) const ENDPOINT: &str = "name server endpoint";

#[cfg(not(feature = "http-lookup"))]
pub(crate) async fn fetch_endpoint(
    _: &str,
    _: std::time::Duration,
) -> crate::error::Result<String> {
    Err(crate::settings::features::missing_feature_error(
        "http-lookup",
        ENDPOINT,
    ))
}
