//! [`Credentials`] sign requests for servers with access control.

use minimq_protocol::Command;
use minimq_protocol::wire::signature::{
    ACCESS_KEY, Proof, SECURITY_TOKEN, SIGNATURE, SigningKey, UNIQUE_KEY_QUERY,
};

use crate::connection::RequestSigner;

/// An account of a cluster with access control.
#[derive(Clone)]
pub struct Credentials {
    access_key: String,
    key: SigningKey,
    security_token: Option<String>,
}

impl Credentials {
    /// An account with this access key and secret key.
    pub fn new(access_key: impl Into<String>, secret_key: &str) -> Self {
        Self {
            access_key: access_key.into(),
            key: SigningKey::new(secret_key),
            security_token: None,
        }
    }

    /// Adds the token of a temporary account, which is sent with each request.
    pub fn security_token(mut self, token: impl Into<String>) -> Self {
        self.security_token = Some(token.into());
        self
    }

    /// The name of the account.
    pub fn access_key(&self) -> &str {
        &self.access_key
    }

    /// Signs `content`, to prove to a server that this client knows the secret key. See [`SigningKey::prove`].
    pub fn prove(&self, content: &[u8]) -> Proof {
        self.key.prove(content)
    }

    /// Whether the given keys match these credentials. The secret is compared in constant time.
    pub fn are(&self, access_key: &str, secret_key: &str) -> bool {
        // The secret itself is not stored, so compare signatures: sign a sample with the given secret, and verify the
        // signature with the stored key.
        let sample = access_key.as_bytes();
        let signature = SigningKey::new(secret_key).sign([], sample);
        let is_same_secret = self.key.verify([], sample, &signature);
        is_same_secret && self.access_key == access_key
    }
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials")
            .field("access_key", &self.access_key)
            .finish_non_exhaustive()
    }
}

impl RequestSigner for Credentials {
    fn sign(&self, request: &mut Command) {
        request.ext.push(ACCESS_KEY, &self.access_key);
        if let Some(token) = &self.security_token {
            request.ext.push(SECURITY_TOKEN, token);
        }
        // Leave out `UNIQUE_KEY_QUERY`, a flag of message queries. Brokers differ in whether they include it in the
        // signature, but all accept a signature without it.
        let signed_fields = request
            .ext
            .iter()
            .filter(|(key, _)| *key != UNIQUE_KEY_QUERY && *key != SIGNATURE);
        let signature = self.key.sign(signed_fields, &request.body);
        request.ext.push(SIGNATURE, &signature);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signed_request_verifies_and_leaves_the_contested_field_out() {
        let account = Credentials::new("user", "12345678");
        let mut request = Command::request(12)
            .with_ext("topic", "t")
            .with_ext(UNIQUE_KEY_QUERY, "true");
        account.sign(&mut request);
        let signature = request.ext.get(SIGNATURE).unwrap().to_owned();
        let key = SigningKey::new("12345678");
        assert!(key.verify(request.ext.iter(), &request.body, &signature));
        assert_eq!(
            key.sign([(ACCESS_KEY, "user"), ("topic", "t")], b""),
            signature
        );
    }

    #[test]
    fn only_its_own_keys_are_an_accounts() {
        let account = Credentials::new("user", "12345678");
        assert!(account.are("user", "12345678"));
        assert!(!account.are("user", "12345679"));
        assert!(!account.are("other", "12345678"));
        assert!(!account.are("user", ""));
    }

    #[test]
    fn a_security_token_is_sent_and_signed() {
        let account = Credentials::new("user", "12345678").security_token("token");
        let mut request = Command::request(12);
        account.sign(&mut request);
        assert_eq!(request.ext.get(SECURITY_TOKEN), Some("token"));
        let key = SigningKey::new("12345678");
        let signed = key.sign([(ACCESS_KEY, "user"), (SECURITY_TOKEN, "token")], b"");
        assert_eq!(request.ext.get(SIGNATURE), Some(&*signed));
        assert!(
            !format!("{account:?}").contains("12345678"),
            "`Debug` shows the secret"
        );
    }
}
