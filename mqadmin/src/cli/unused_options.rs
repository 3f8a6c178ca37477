//! Finds the common options that have no effect on a command, such as `--tls` for one that contacts no server. They
//! cause a warning rather than an error, because a script may pass them to every command.

use minimq_ops::options::common_args::CommonArgs;

use crate::syntax::command::Mode;

pub(crate) fn ineffective_option_warnings(
    mode: Mode,
    common: &CommonArgs,
    command_line: &[String],
) -> Vec<String> {
    if let Mode::Endless(limit_option) = mode {
        // An endless command runs until `limit_option` or `--once` ends it. A user who gives `--timeout` instead
        // probably expects that to end the command.
        let has_limit = command_line
            .iter()
            .any(|word| word.starts_with(limit_option) || word == "--once");
        let warning =
            format!("--timeout limits each request, not the command: {limit_option} ends it");
        return Vec::from_iter((common.timeout.is_some() && !has_limit).then_some(warning));
    }
    if mode == Mode::Online {
        return Vec::new();
    }
    // The remaining modes contact no server, but a command that saves credentials still uses the account and TLS
    // options.
    let mut options = vec![
        ("--timeout", common.timeout.is_some()),
        ("--parallel", common.parallel.is_some()),
    ];
    if mode != Mode::SavesCredentials {
        options.extend([
            ("--access-key", common.own_access_key.is_some()),
            ("--secret-key", common.own_secret_key.is_some()),
            ("--credentials", common.credentials.is_some()),
            ("--tls", common.tls),
            ("--tls-ca", common.tls_ca.is_some()),
            ("--tls-config", common.tls_config.is_some()),
        ]);
    }
    let given = options.into_iter().filter(|(_, is_given)| *is_given);
    given
        .map(|(option, _)| {
            format!("{option} has no effect, because this command asks no broker or name server")
        })
        .collect()
}
