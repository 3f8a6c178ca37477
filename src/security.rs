//! The security settings of the other roles. The user gives only those of the brokers, and means them for the whole cluster.

use minimq_broker::BrokerConfig;
use minimq_broker::internal::{own_account, users_folder};
use minimq_client::Credentials;
use minimq_common::acl::internal::{USERS_FILE, UserSettings};
use minimq_common::acl::{AccessControl, AclSettings};
use minimq_common::clock::Clock;
use minimq_common::config::{Config, Origin, Section};
use minimq_protocol::acl_signature::SigningKey;

use crate::key_values::{Settings, setting};

/// What follows from the brokers' keys.
#[derive(Debug, Clone, Default)]
pub(crate) struct Security {
    /// The `tls.` keys that the user gives a value. All roles have to agree on them.
    pub(crate) tls: Settings,
    pub(crate) has_access_control: bool,
    /// The account with which the brokers sign.
    pub(crate) account: Option<Credentials>,
    /// Empty if the name servers stay open.
    pub(crate) of_name_servers: Settings,
}

impl Security {
    pub(crate) fn of(config: &Config<BrokerConfig>) -> Self {
        let keys = config.get();
        let mut security = Self {
            tls: given_keys(config, |key| key.starts_with("tls.")),
            has_access_control: keys.broker.acl_enable || keys.users.authentication_enabled,
            account: own_account(&keys).map(|(name, secret)| Credentials::new(name, &secret)),
            ..Self::default()
        };
        // With any other account, the brokers could not register at closed name servers.
        if keys.broker.acl_enable && signs_as_admin(&keys) {
            security.of_name_servers = accounts(&keys);
        }
        security
    }

    /// A catalog holds passwords, so its name servers must check access if the brokers do. Returns the users that they check.
    pub(crate) fn close_name_servers(
        &mut self,
        first_broker: &BrokerConfig,
    ) -> Result<Option<UserSettings>, &'static str> {
        let has_users = first_broker.users.authentication_enabled;
        if has_users && self.account.is_some() {
            self.of_name_servers = accounts(first_broker);
        }
        if self.warning().is_some() {
            return Err(
                "with access control, the brokers need an account of their own: name a Super user in \
                 innerClientAuthenticationCredentials, or an admin account of aclFile in accessKey and secretKey",
            );
        }
        Ok(users_of(first_broker))
    }

    /// What access control leaves open, and how to close it.
    pub(crate) fn warning(&self) -> Option<&'static str> {
        (self.has_access_control && self.of_name_servers.is_empty()).then_some(
            "access control does not cover the name servers, so anyone who reaches them can change routes. To close them, set \
             aclEnable=true, and name an admin account of aclFile in accessKey and secretKey",
        )
    }
}

/// Those of the selected keys that the user gives a value.
pub(crate) fn given_keys(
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

/// How a name server checks the users of a broker in its process.
pub(crate) fn users_of(broker: &BrokerConfig) -> Option<UserSettings> {
    broker.users.authentication_enabled.then(|| UserSettings {
        file: users_folder(broker).join(USERS_FILE),
        cluster: broker.broker.broker_cluster_name.clone(),
        authorizes: broker.users.authorization_enabled,
        ..UserSettings::default()
    })
}

/// A filter server reads with its broker's account, so it must check consumers by the same rules.
pub(crate) fn of_filter_server(broker: &BrokerConfig) -> Settings {
    let mut settings = accounts(broker);
    if broker.users.authentication_enabled {
        settings.extend([
            setting("authenticationEnabled", true),
            // A filter server does not start with the first key alone.
            setting("authorizationEnabled", true),
            setting("authConfigPath", users_folder(broker).display()),
        ]);
    }
    settings
}

pub(crate) fn accounts(broker: &BrokerConfig) -> Settings {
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

fn signs_as_admin(broker: &BrokerConfig) -> bool {
    let Some((access_key, secret)) = own_account(broker) else {
        return false;
    };
    let file = AclSettings {
        default_file: broker.acl_file.clone(),
        folder: None,
        admin_codes: Vec::new(),
        grants: Vec::new(),
    };
    let proof = SigningKey::new(&secret).prove(b"");
    // A wrong file stops the start of the first broker, which names the error.
    AccessControl::read(file, Clock::system())
        .is_ok_and(|control| control.is_proved_admin(&access_key, b"", &proof))
}
