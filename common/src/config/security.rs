//! Settings that ask for access control or TLS in a way that this program does not read. It would run more open than its
//! operator believes, so they stop the start. They are known by the words in their names, since no list has every spelling.

/// Stands for a secret.
pub(super) const HIDDEN: &str = "******";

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
/// What stands before or after such a word in a name that is written without breaks, as in `ENABLEACL`.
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
/// With one of these in its name, a key asks for security by being false.
const NEGATIONS: &[&str] = &[
    "test",
    "disable",
    "disabled",
    "skip",
    "no",
    "anonymous",
    "insecure",
];
/// With one of these it only tunes something.
const TUNING: &[&str] = &["cache", "interval"];

const ACCESS_ADVICE: &str = "a key that this program reads. Brokers and filter servers check clients with aclEnable=true, or with \
    authenticationEnabled=true and authorizationEnabled=true; name servers with aclEnable=true. A proxy leaves the check to the brokers";
const TLS_ADVICE: &str = "a key that this program reads. TLS is set by tls.server.mode=enforcing, tls.server.certPath and \
    tls.server.keyPath, and towards other servers by tls.enable=true";

/// What is expected in the place of a setting that has no effect. `None` if it asks for no security.
pub(super) fn refusal(key: &str, value: &str) -> Option<&'static str> {
    let words = words_of(key.strip_prefix("-D").unwrap_or(key));
    let has = |list: &[&str]| words.iter().any(|word| list.contains(&word.as_str()));
    let is_about = |list: &[&str]| {
        has(list)
            || words
                .iter()
                .flat_map(|word| stems(word))
                .any(|stem| list.contains(&stem))
    };
    let advice = if is_about(TLS_WORDS) {
        TLS_ADVICE
    } else if is_about(ACCESS_WORDS) || words.concat().contains("accesscontrol") {
        ACCESS_ADVICE
    } else {
        return None;
    };
    let asks = match value.trim().to_ascii_lowercase().as_str() {
        // One word alone is the heading of a section in another format.
        "" => words.len() == 1,
        "false" | "disabled" | "none" | "off" => has(NEGATIONS),
        "true" => !has(NEGATIONS),
        _ => true,
    };
    (asks && !has(TUNING)).then_some(advice)
}

/// The first `key=value` among the words of a text that asks for security.
pub(super) fn pair_in(text: &str) -> Option<(&str, &str)> {
    pairs_in(text).next()
}

/// Each `key=value` and `-Dkey=value` among the words of a text that asks for security.
pub(super) fn pairs_in(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split_whitespace()
        .filter_map(|word| {
            word.trim_matches(['"', '\''])
                .trim_start_matches("-D")
                .split_once('=')
        })
        .filter(|(key, value)| refusal(key, value).is_some())
}

/// Whether the value of a key or field that nothing declares may be a secret.
pub(crate) fn looks_secret(name: &str) -> bool {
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

/// The value of a key that nothing declares, as errors and listings show it.
pub(super) fn without_secret(key: &str, value: &str) -> String {
    if !value.is_empty() && (looks_secret(key) || looks_secret(value)) {
        HIDDEN.to_owned()
    } else {
        value.to_owned()
    }
}

fn stems(word: &str) -> impl Iterator<Item = &str> {
    AFFIXES.iter().filter_map(|affix| {
        word.strip_prefix(affix)
            .or_else(|| word.strip_suffix(affix))
    })
}

/// The words of `enableACLCheck`, `tls.server.mode` or `ACL_ENABLE`, in lower case.
fn words_of(name: &str) -> Vec<String> {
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
        let asking = "enableAcl=true enableACL=true ENABLEACL=1 acl.enable=yes ACL_ENABLE=true enableACLCheck=true acl= [tls]= \
            tlsMode=enforcing TLSMODE=enforcing useTLS=true sslEnabled=true tlsCertPath=/a tlsTestModeEnable=false \
            -Dtls.enable=true \"authenticationEnabled\"=true, allowAnonymous=false enableAccessControl=true security.protocol=SSL";
        for pair in asking.split_whitespace() {
            assert!(pair_in(pair).is_some(), "{pair}");
        }
        let harmless = "enableAcl=false tlsMode=disabled tlsCertPath= tlsTestModeEnable=true aclCacheMaxNum=1000 author=me \
            tlsCertWatchIntervalMs=5 filterDataCleanTimeSpan=1 grpcBossLoopNum=1 oracle=true accessKey=a accessMessageInMemoryHotRatio=26";
        assert_eq!(pair_in(harmless), None);
    }
}
