//! Detects settings that request access control or TLS under a key that this program does not read. Such settings stop
//! the startup, because the server would be less secure than its operator believes. They are recognized by the words in
//! the key's name, since no list of keys could have every spelling.

pub(super) const SECRET_MASK: &str = "******";

const ACCESS_WORDS: &[&str] = &[
    "acl",
    "acls",
    "auth",
    "authn",
    "authz",
    "authenticate",
    "authentication",
    "authorization",
    "authorisation",
    "authorizer",
    "anonymous",
    "sasl",
    "jaas",
    "security",
    "password",
    "requirepass",
];
const TLS_WORDS: &[&str] = &[
    "tls",
    "mtls",
    "ssl",
    "https",
    "cert",
    "certificate",
    "keystore",
    "truststore",
    "insecure",
];
/// Prefixes and suffixes that may be joined to a security word without a separator, as in `ENABLEACL`.
const AFFIXES: &[&str] = &[
    "enable",
    "enabled",
    "use",
    "require",
    "required",
    "mode",
    "file",
    "servermode",
    "certpath",
    "keypath",
];
/// A key with one of these words in its name requests security when its value is false, as in `allowAnonymous=false` or
/// `tls.test.mode.enable=false`.
const NEGATIONS: &[&str] = &[
    "test",
    "disable",
    "disabled",
    "skip",
    "no",
    "anonymous",
    "insecure",
];
/// A key with one of these words in its name only tunes a feature, and is not rejected.
const TUNING_WORDS: &[&str] = &["cache", "interval"];

// Both texts continue an error message after the word "expected".
const ACCESS_ADVICE: &str = "a key that this program reads. Brokers and filter servers check clients with \
    aclEnable=true, or with authenticationEnabled=true; name servers with \
    aclEnable=true. A proxy leaves the check to the brokers";
const TLS_ADVICE: &str = "a key that this program reads. TLS is set by tls.server.mode=enforcing, tls.server.certPath \
    and tls.server.keyPath, and towards other servers by tls.enable=true";

/// The advice for the error message, if this unrecognized setting requests security.
pub(super) fn rejection_reason(key: &str, value: &str) -> Option<&'static str> {
    let words = split_words(key.strip_prefix("-D").unwrap_or(key));
    let has_word = |list: &[&str]| words.iter().any(|word| list.contains(&word.as_str()));
    let has_word_or_stem = |list: &[&str]| {
        has_word(list)
            || words
                .iter()
                .flat_map(|word| stems(word))
                .any(|stem| list.contains(&stem))
    };
    let advice = if has_word_or_stem(TLS_WORDS) {
        TLS_ADVICE
    } else if has_word_or_stem(ACCESS_WORDS) || words.concat().contains("accesscontrol") {
        ACCESS_ADVICE
    } else {
        return None;
    };
    let requests_security = match value.trim().to_ascii_lowercase().as_str() {
        // A single word without a value is probably a heading in another file format, such as YAML's `tls:`, so it
        // counts as a request for security.
        "" => words.len() == 1,
        "false" | "disabled" | "none" | "off" => has_word(NEGATIONS),
        "true" => !has_word(NEGATIONS),
        _ => true,
    };
    (requests_security && !has_word(TUNING_WORDS)).then_some(advice)
}

pub(super) fn first_security_setting(text: &str) -> Option<(&str, &str)> {
    security_settings(text).next()
}

/// All whitespace-separated `key=value` and `-Dkey=value` pairs in `text` that request security.
pub(super) fn security_settings(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split_whitespace()
        .filter_map(|word| {
            word.trim_matches(['"', '\''])
                .trim_start_matches("-D")
                .split_once('=')
        })
        .filter(|(key, value)| rejection_reason(key, value).is_some())
}

/// Whether the name of an undeclared key or field suggests that its value is a secret.
pub fn looks_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    [
        "secret",
        "passw",
        "requirepass",
        "jaas",
        "credential",
        "token",
        "signature",
        "initauth",
    ]
    .iter()
    .any(|word| name.contains(word))
}

/// The value of an undeclared key for errors and listings: masked if it may be a secret.
pub(super) fn mask_if_secret(key: &str, value: &str) -> String {
    if !value.is_empty() && (looks_secret(key) || looks_secret(value)) {
        SECRET_MASK.to_owned()
    } else {
        value.to_owned()
    }
}

/// Strips each matching affix from `word`: `enableacl` gives `acl`.
fn stems(word: &str) -> impl Iterator<Item = &str> {
    AFFIXES.iter().filter_map(|affix| {
        word.strip_prefix(affix)
            .or_else(|| word.strip_suffix(affix))
    })
}

/// The words of `enableACLCheck`, `tls.server.mode` or `ACL_ENABLE`, in lower case.
fn split_words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut previous = ' ';
    let mut letters = name.chars().peekable();
    while let Some(letter) = letters.next() {
        if letter.is_uppercase()
            && (previous.is_lowercase() || letters.peek().is_some_and(|next| next.is_lowercase()))
        {
            spaced.push(' ');
        }
        spaced.push(if letter.is_alphabetic() { letter } else { ' ' });
        previous = letter;
    }
    spaced.split_whitespace().map(str::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wish_for_security_is_known_in_any_spelling() {
        let asking = "enableAcl=true enableACL=true ENABLEACL=1 acl.enable=yes ACL_ENABLE=true enableACLCheck=true \
                      acl= [tls]= tlsMode=enforcing TLSMODE=enforcing useTLS=true sslEnabled=true tlsCertPath=/a \
                      tlsTestModeEnable=false -Dtls.enable=true \"authenticationEnabled\"=true, allowAnonymous=false \
                      enableAccessControl=true security.protocol=SSL";
        for pair in asking.split_whitespace() {
            assert!(first_security_setting(pair).is_some(), "{pair}");
        }
        let harmless = "enableAcl=false tlsMode=disabled tlsCertPath= tlsTestModeEnable=true aclCacheMaxNum=1000 \
                        author=me tlsCertWatchIntervalMs=5 filterDataCleanTimeSpan=1 grpcBossLoopNum=1 oracle=true \
                        accessKey=a accessMessageInMemoryHotRatio=26";
        assert_eq!(first_security_setting(harmless), None);
    }
}
