//! Derives the TLS and access control settings of name servers and filter servers from the broker's configuration. When
//! they share a process with a broker, the operator configures only the broker.
//!
//! There are two kinds of access control: *accounts* in an ACL file (`aclEnable`, as in RocketMQ 4), and *users*
//! (`authenticationEnabled`, ACL 2.0).
//!
//! A name server with access control registers only brokers that sign their requests as an administrator. If the
//! brokers lack such credentials, the name servers must run without access control.

use minimq_broker::{BrokerConfig, own_account, users_folder};
use minimq_client::{ClientTls, Credentials};
use minimq_common::acl::{AccessControl, AclSettings, USERS_FILE, UserSettings};
use minimq_common::clock::Clock;
use minimq_common::config::{Config, Origin, Section};
use minimq_protocol::wire::signature::SigningKey;

use crate::key_values::{Settings, setting};

#[derive(Debug, Clone, Default)]
pub(crate) struct Security {
    /// The `tls.*` keys that were set explicitly. All servers must use the same values.
    pub(crate) tls: Settings,
    pub(crate) has_access_control: bool,
    /// The credentials with which the brokers sign their own requests.
    pub(crate) account: Option<Credentials>,
    /// The name servers' access control settings. Empty if they run without access control.
    pub(crate) name_server_settings: Settings,
}

impl Security {
    /// Enables access control at the name servers only if the brokers sign as an admin account of the ACL file.
    pub(crate) fn of(config: &Config<BrokerConfig>) -> Self {
        let broker_config = config.get();
        let mut security = Self {
            tls: explicit_settings(config, |key| key.starts_with("tls.")),
            has_access_control: broker_config.broker.acl_enable
                || broker_config.users.authentication_enabled,
            account: own_account(&broker_config)
                .map(|(name, secret)| Credentials::new(name, &secret)),
            ..Self::default()
        };
        // `trust_own_roles` may have set this key, which then does not count as explicit.
        if broker_config.client_tls.auth_server == Some(false) {
            security.tls.push(setting("tls.client.authServer", false));
        }
        if broker_config.broker.acl_enable && signs_as_admin(&broker_config) {
            security.name_server_settings = account_settings(&broker_config);
        }
        security
    }

    /// Enables access control at the name servers if the brokers have it, or fails if that is impossible. Name servers
    /// with a catalog need it, because they store passwords. Unlike `of`, this also accepts brokers that sign as a
    /// user.
    ///
    /// Returns the name servers' settings for users, or `None` if users are disabled.
    pub(crate) fn protect_name_servers(
        &mut self,
        first_broker: &BrokerConfig,
    ) -> Result<Option<UserSettings>, &'static str> {
        let has_users = first_broker.users.authentication_enabled;
        if has_users && self.account.is_some() {
            self.name_server_settings = account_settings(first_broker);
        }
        // A warning means that the brokers have access control, but no account that the name servers would accept.
        if self.warning().is_some() {
            return Err(
                "with access control, the brokers need an account of their own: name a Super user in \
                 innerClientAuthenticationCredentials, or an admin account of aclFile in accessKey and secretKey",
            );
        }
        Ok(name_server_user_settings(first_broker))
    }

    pub(crate) fn warning(&self) -> Option<&'static str> {
        (self.has_access_control && self.name_server_settings.is_empty()).then_some(
            "access control does not cover the name servers, so anyone who reaches them can change routes. To close \
             them, set aclEnable=true, and name an admin account of aclFile in accessKey and secretKey",
        )
    }
}

/// Lets the roles of one process reach each other over TLS without a CA. They connect to nothing else, so no stranger
/// can answer. A CA that the operator has given is checked all the same.
pub(crate) fn trust_own_roles(broker: &mut BrokerConfig) {
    let tls = ClientTls::of_server(minimq_common::tls::values(broker));
    if (tls.enable || broker.server.use_tls) && tls.trust_cert_path.is_none() {
        broker.client_tls.auth_server.get_or_insert(false);
    }
}

pub(crate) fn explicit_settings(
    config: &Config<BrokerConfig>,
    is_selected: impl Fn(&str) -> bool,
) -> Settings {
    let mut given = Settings::new();
    config.get().show(&mut |key, value| {
        if is_selected(key.name) && config.origin(key.name) != Origin::Default {
            given.push(setting(key.name, value.unwrap_or_default()));
        }
    });
    given
}

/// The settings with which a name server checks requests against the users file of a broker in the same process. `None`
/// if the broker has users disabled.
pub(crate) fn name_server_user_settings(broker: &BrokerConfig) -> Option<UserSettings> {
    broker.users.authentication_enabled.then(|| UserSettings {
        file: users_folder(broker).join(USERS_FILE),
        cluster: broker.broker.broker_cluster_name.clone(),
        authorizes: broker.users.authorization_enabled,
        ..UserSettings::default()
    })
}

/// A filter server's access control settings. The filter server pulls messages for consumers with the broker's
/// credentials, so it must itself enforce the broker's rules on those consumers.
pub(crate) fn filter_server_settings(broker: &BrokerConfig) -> Settings {
    let mut settings = account_settings(broker);
    if broker.users.authentication_enabled {
        settings.extend([
            setting("authenticationEnabled", true),
            // A filter server refuses to start with authentication but no authorization.
            setting("authorizationEnabled", true),
            setting("authConfigPath", users_folder(broker).display()),
        ]);
    }
    settings
}

/// The settings that give another server the broker's ACL file and credentials.
pub(crate) fn account_settings(broker: &BrokerConfig) -> Settings {
    let mut settings = Settings::new();
    if broker.broker.acl_enable {
        settings.extend([
            setting("aclEnable", true),
            setting("aclFile", broker.acl_file.display()),
        ]);
    }
    if let Some((access_key, secret)) = own_account(broker) {
        settings.extend([
            setting("accessKey", access_key),
            setting("secretKey", secret),
        ]);
    }
    settings
}

/// Whether the broker's account is an admin in its ACL file. The secret is verified by signing an empty challenge.
fn signs_as_admin(broker: &BrokerConfig) -> bool {
    let Some((access_key, secret)) = own_account(broker) else {
        return false;
    };
    let acl_settings = AclSettings {
        default_file: broker.acl_file.clone(),
        folder: None,
        admin_codes: Vec::new(),
        grants: Vec::new(),
    };
    let proof = SigningKey::new(&secret).prove(b"");
    // An invalid file is not reported here, because the first broker's start will report it.
    AccessControl::read(acl_settings, Clock::system())
        .is_ok_and(|control| control.is_proved_admin(&access_key, b"", &proof))
}
