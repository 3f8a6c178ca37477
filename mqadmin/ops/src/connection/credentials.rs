//! Finds the account with which `mqadmin` signs requests. A credentials file has the format of RocketMQ's
//! `conf/tools.yml`. Secrets are never printed.

use std::path::{Path, PathBuf};

use minimq_client::Credentials;
use minimq_common::user_text;
use serde::Deserialize;
use serde_json::json;

use crate::failure::{Failure, cannot};
use crate::options::common_args::CommonArgs;
use crate::options::saved_contexts::Account;
use crate::process;

const MAX_FILE_BYTES: u64 = 64 * 1024;

/// Scalars are read as text, so that a numeric secret keeps its spelling.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ToolsFile {
    access_key: Option<String>,
    secret_key: Option<String>,
    security_token: Option<String>,
}

/// Finds the account: from the options or the environment, else from the saved context, else from
/// `$ROCKETMQ_HOME/conf/tools.yml`.
pub fn find(args: &CommonArgs) -> Result<Option<Credentials>, Failure> {
    let account = match explicit_account(args)?.or_else(|| args.saved.as_ref()?.account.clone()) {
        None => from_file(None)?,
        account => account,
    };
    Ok(account.map(|account| {
        let credentials = Credentials::new(account.access_key, &account.secret_key);
        match account.security_token {
            Some(token) => credentials.security_token(token),
            None => credentials,
        }
    }))
}

/// The account given explicitly: by the key options, their environment variables, or the file named by `--credentials`.
pub fn explicit_account(args: &CommonArgs) -> Result<Option<Account>, Failure> {
    let variable = |name: &str| process::variable(name).filter(|value| !value.is_empty());
    let access = args
        .own_access_key
        .clone()
        .or_else(|| variable("MINIMQ_ACCESS_KEY"));
    let secret = args
        .own_secret_key
        .clone()
        .or_else(|| variable("MINIMQ_SECRET_KEY"));
    if access.is_some() && args.credentials.is_some() {
        return Err(Failure::Usage(
            "--credentials has no effect with --access-key or MINIMQ_ACCESS_KEY: give only one account"
                .to_owned(),
        ));
    }
    match (access, secret) {
        (Some(access_key), Some(secret_key)) => Ok(Some(Account {
            access_key,
            secret_key,
            security_token: variable("MINIMQ_SECURITY_TOKEN"),
        })),
        (None, None) if args.credentials.is_none() => Ok(None),
        (None, None) => from_file(args.credentials.as_ref().map(PathBuf::from)),
        (Some(_), None) => Err(Failure::Usage(
            "an access key needs its secret: --secret-key or MINIMQ_SECRET_KEY".to_owned(),
        )),
        (None, Some(_)) => Err(Failure::Usage(
            "a secret needs its access key: --access-key or MINIMQ_ACCESS_KEY".to_owned(),
        )),
    }
}

/// Reads `user`'s password (secret key) from a credentials file, in the same way as `--credentials` does.
///
/// # Errors
/// The file is unreadable, or has no account of this user.
pub fn password_in_file(path: &Path, user: &str) -> Result<String, String> {
    let account = from_file(Some(path.to_owned())).map_err(|failure| failure.to_string())?;
    account
        .filter(|account| account.access_key == user)
        .map(|account| account.secret_key)
        .ok_or_else(|| format!("{} has another user than {user}", path.display()))
}

/// The text of a credentials file.
pub fn credentials_text(user: &str, password: &str) -> String {
    // A string of JSON is also one of YAML.
    format!("accessKey: {user}\nsecretKey: {}\n", json!(password))
}

/// Reads the account from `file`, which must have one. Without `file`, tries `$ROCKETMQ_HOME/conf/tools.yml`, which may
/// be missing or have no account.
fn from_file(file: Option<PathBuf>) -> Result<Option<Account>, Failure> {
    let must_exist = file.is_some();
    let Some(path) = file.or_else(|| {
        process::variable_os("ROCKETMQ_HOME").map(|home| Path::new(&home).join("conf/tools.yml"))
    }) else {
        return Ok(None);
    };
    let path_text = path.display();
    let length = match std::fs::metadata(&path) {
        Ok(meta) => meta.len(),
        Err(_) if !must_exist => return Ok(None),
        Err(error) => return Err(Failure::io(format!("cannot read {path_text}"), error)),
    };
    if length > MAX_FILE_BYTES {
        return Err(Failure::Usage(format!(
            "{path_text} has {length} bytes, a file of credentials has at most {MAX_FILE_BYTES}"
        )));
    }
    let bytes = std::fs::read(&path).map_err(cannot("read", &path_text))?;
    let text =
        user_text::read(&bytes).map_err(|error| Failure::Usage(format!("{path_text}: {error}")))?;
    let fields =
        parse_tools_file(&text).map_err(|error| Failure::Usage(format!("{path_text}: {error}")))?;
    match (fields.access_key, fields.secret_key) {
        (Some(access), Some(secret)) if !access.is_empty() && !secret.is_empty() => {
            Ok(Some(Account {
                access_key: access,
                secret_key: secret,
                security_token: fields.security_token,
            }))
        }
        _ if must_exist => Err(Failure::Usage(format!(
            "{path_text} has no accessKey and secretKey"
        ))),
        _ => Ok(None),
    }
}

/// An error has only the line's number, because the parser's message may quote the secret.
fn parse_tools_file(text: &str) -> Result<ToolsFile, String> {
    let file = minimq_common::yaml::parse::<Option<ToolsFile>>(text.as_bytes()).map_err(|error| {
        let line = error.location().map_or(1, |at| at.line());
        format!(
            "the YAML is invalid at or before line {line}: write each key once, without a tab before it and with a blank \
             after its colon, as in secretKey: 'SECRET'"
        )
    })?;
    Ok(file.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(text: &str) -> Option<String> {
        parse_tools_file(text).unwrap().secret_key
    }

    #[test]
    fn a_secret_is_read_as_yaml() {
        for (written, meant) in [
            ("012345678 # digits", "012345678"),
            ("'a #b' # it's mine", "a #b"),
            ("plain\t# a comment", "plain"),
            ("'it''s: mine'", "it's: mine"),
            (r#""a\\b\"c\xFC\u0026""#, r#"a\b"cü&"#),
        ] {
            let text = format!("# comment\r\naccessKey: a\r\nsecretKey: {written}\r\n");
            assert_eq!(secret(&text).unwrap(), meant);
        }
        assert_eq!(secret("# nothing\n\n"), None);
        assert_eq!(secret(&credentials_text("a", r#"\n""#)).unwrap(), r#"\n""#);
    }

    #[test]
    fn an_error_has_its_line_and_no_secret() {
        for (text, line) in [
            ("accessKey: a\nsecretKey: hidden: x\n", "line 2"),
            ("secretKey=hidden\n", "line 1"),
        ] {
            let error = parse_tools_file(text).err().unwrap();
            assert!(error.contains(line) && !error.contains("hidden"), "{error}");
        }
    }
}
