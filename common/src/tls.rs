//! The configuration keys for a server's outgoing TLS connections, the validation of all its `tls.` keys, and a health
//! check for an expired certificate.

use std::collections::HashMap;
use std::path::PathBuf;

use crate::config::{Invalid, Section};

crate::config! {
    /// Keys for connections to other servers, the same for every role.
    pub struct ClientKeys {
        /// Opens connections to other servers with TLS. With `tls.server.mode=enforcing` they always use it.
        enable: bool = false, "tls.enable";
        /// Certificate chain that is shown to other servers, PEM. Default: that of `tls.server.certPath`.
        cert: Option<PathBuf> = None, "tls.client.certPath";
        /// Its private key, PEM.
        key: Option<PathBuf> = None, "tls.client.keyPath";
        /// Password of that key.
        key_password: Option<String> = None, "tls.client.keyPassword", secret;
        /// Whether to check the certificates of other servers. Default: `true`, unless `tls.test.mode.enable=true` is
        /// set and no CA is given.
        auth_server: Option<bool> = None, "tls.client.authServer";
        /// Certificates for checking those of other servers, PEM. Default: `tls.server.trustCertPath`, or else the
        /// system's.
        trust: Option<PathBuf> = None, "tls.client.trustCertPath";
    }
}

/// Returns a function that looks up the value of a `tls.` key in this configuration.
pub fn values<T: Section>(keys: &T) -> impl Fn(&str) -> Option<String> + use<T> {
    let mut values = HashMap::new();
    keys.show(&mut |key, value| {
        if key.name.starts_with("tls.") {
            values.extend(value.map(|value| (key.name, value)));
        }
    });
    move |key| values.get(key).cloned()
}

/// A problem for health reports if the server's certificate has expired. `None` if nothing shows that servers verify each
/// other's certificates, because RocketMQ's clients accept even an expired one by default.
#[cfg(feature = "monitoring")]
pub fn trouble(keys: &impl Section) -> Option<String> {
    let value = values(keys);
    let server = minimq_remoting::ServerTls::from_keys(&value);
    let client = minimq_remoting::ClientTls::of_server(&value);
    let verifies_servers =
        client.auth_server && (client.enable || client.trust_cert_path.is_some());
    (server.auth_client || verifies_servers).then(|| server.expired())?
}

/// Rejects invalid values, and combinations that are less secure than they look.
///
/// # Errors
/// Names the key that must be changed, and its expected value.
pub fn check(keys: &impl Section) -> Result<(), Invalid> {
    const CLIENT_AUTH: &str = "tls.server.need.client.auth";
    let value = values(keys);
    let has_value = |key, word| value(key).as_deref() == Some(word);
    for (key, allowed_values) in [
        ("tls.server.mode", ["disabled", "permissive", "enforcing"]),
        (CLIENT_AUTH, ["none", "optional", "require"]),
    ] {
        if !allowed_values.iter().any(|word| has_value(key, *word)) {
            return Err(Invalid::new(key, allowed_values.join(" or ")));
        }
    }
    let is_test_mode = match value("tls.test.mode.enable") {
        Some(word) => word == "true",
        None => value("tls.server.certPath").is_none(),
    };
    if is_test_mode
        && (has_value(CLIENT_AUTH, "require") || has_value("tls.server.authClient", "true"))
    {
        let expected = "false, with tls.server.certPath and tls.server.keyPath: in test mode no certificate of a \
                        client is checked";
        return Err(Invalid::new("tls.test.mode.enable", expected));
    }
    if has_value("tls.server.mode", "disabled") && has_value(CLIENT_AUTH, "require") {
        return Err(Invalid::new(
            "tls.server.mode",
            format!("enforcing: without TLS, {CLIENT_AUTH}=require has no effect"),
        ));
    }
    if has_value("tls.server.authClient", "true") && has_value(CLIENT_AUTH, "none") {
        return Err(Invalid::new(
            CLIENT_AUTH,
            "require or optional: otherwise tls.server.authClient=true gets no certificate to check",
        ));
    }
    Ok(())
}
