//! Finds the account with which `mqadmin` signs requests. A credentials file has the format of RocketMQ's
//! `conf/tools.yml`. Secrets are never printed.

use std::path::{Path, PathBuf};

use minimq_client::Credentials;
use minimq_common::user_text;

use crate::failure::{Failure, cannot};
use crate::options::common_args::CommonArgs;
use crate::options::saved_contexts::Account;

const MAX_FILE_BYTES: u64 = 64 * 1024;

#[derive(Default)]
struct ToolsFile {
    access_key: Option<String>,
    secret_key: Option<String>,
    security_token: Option<String>,
}

/// Finds the account: from the options or the environment, else from the saved context, else from
/// `$ROCKETMQ_HOME/conf/tools.yml`.
pub(crate) fn find(args: &CommonArgs) -> Result<Option<Credentials>, Failure> {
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
pub(crate) fn explicit_account(args: &CommonArgs) -> Result<Option<Account>, Failure> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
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

/// Reads the account from `file`, which must have one. Without `file`, tries `$ROCKETMQ_HOME/conf/tools.yml`, which may
/// be missing or have no account.
fn from_file(file: Option<PathBuf>) -> Result<Option<Account>, Failure> {
    let must_exist = file.is_some();
    let Some(path) = file.or_else(|| {
        std::env::var_os("ROCKETMQ_HOME").map(|home| Path::new(&home).join("conf/tools.yml"))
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
    let fields = parse_tools_file(&text);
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

/// Reads the file line by line. Unlike a YAML parser, this keeps a value that looks like a number as text.
fn parse_tools_file(text: &str) -> ToolsFile {
    let mut file = ToolsFile::default();
    for line in text.split(['\r', '\n']) {
        let Some((key, value)) = line.split_once(':') else {
            continue;
        };
        let field = match key.trim() {
            "accessKey" => &mut file.access_key,
            "secretKey" => &mut file.secret_key,
            "securityToken" => &mut file.security_token,
            _ => continue,
        };
        *field = Some(bare_value(value).to_owned());
    }
    file
}

/// Strips a value's quotes and its comment. A ` #` between the quotes belongs to the value.
fn bare_value(text: &str) -> &str {
    let mut possible_ends = text
        .match_indices(" #")
        .map(|(at, _)| at)
        .chain([text.len()]);
    let quoted = possible_ends.find_map(|end| {
        let value = text[..end].trim();
        ['"', '\'']
            .into_iter()
            .find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote))
    });
    quoted.unwrap_or_else(|| text.split(" #").next().unwrap_or_default().trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stock_file_is_read_and_an_empty_one_has_no_account() {
        let file =
            parse_tools_file("# comment\naccessKey: rocketmq2\nsecretKey: 012345678 # digits\n");
        assert_eq!(file.access_key.as_deref(), Some("rocketmq2"));
        assert_eq!(file.secret_key.as_deref(), Some("012345678"));
        let quoted = parse_tools_file("accessKey: \"a b\"\nsecretKey: 'x:y'\n#securityToken: no\n");
        assert_eq!(quoted.access_key.as_deref(), Some("a b"));
        assert_eq!(quoted.secret_key.as_deref(), Some("x:y"));
        assert_eq!(quoted.security_token, None);
        assert!(parse_tools_file("# nothing\n\n").access_key.is_none());
    }

    #[test]
    fn a_hash_between_quotes_starts_no_comment() {
        let file = parse_tools_file("accessKey: 'a #b' # it's mine\nsecretKey: \"x\"y #z\"\n");
        assert_eq!(file.access_key.as_deref(), Some("a #b"));
        assert_eq!(file.secret_key.as_deref(), Some("x\"y #z"));
    }
}
