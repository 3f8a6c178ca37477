//! The broker's configuration keys for ACL 2.0 (`AuthConfig` of RocketMQ 5.5), and their validation.

use std::path::PathBuf;

use minimq_common::acl::{ConfiguredUsers, Exemptions, Network, USERS_FILE, UserSettings};
use minimq_protocol::body::UserInfo;
use minimq_protocol::json;
use minimq_protocol::text::address_list;
use minimq_remoting::address::own_ip;

use super::BrokerConfig;

const INITIAL_USER: &str = "initAuthenticationUser";
const INNER_CLIENT: &str = "innerClientAuthenticationCredentials";
/// A file in the store's `config` folder. It exists once users have been replicated between this broker and its set.
pub const USERS_REVISION_FILE: &str = "users.revision";

minimq_common::config! {
    /// The keys for users and policies.
    pub struct UserKeys {
        /// Checks that a user of ACL 2.0 has signed each request.
        authentication_enabled: bool = false, "authenticationEnabled";
        /// Checks that the policies of the authenticated user allow each request. Default:
        /// `authenticationEnabled`.
        authorization_enabled: bool = false, "authorizationEnabled", derived(|c| c.authentication_enabled);
        /// A Super user, as JSON with `username` and `password`. The broker creates this user once, if it has no other
        /// administrator.
        initial_user: Option<String> = None, "initAuthenticationUser", secret;
        /// The Super user that signs this broker's own requests, as JSON with `accessKey` and `secretKey`. The broker
        /// creates this user once.
        inner_client: Option<String> = None, "innerClientAuthenticationCredentials", secret;
        /// Converts the accounts of `aclFile` into users at start. Each account is converted only once.
        migrates: bool = false, "migrateAuthFromV1Enabled";
        /// Folder of `users.json`. Default: `config` in the store.
        folder: Option<PathBuf> = None, "authConfigPath";
        /// Requests whose signature is not checked, as a comma-separated list of request codes and full gRPC names.
        authentication_white_list: String = String::new(), "authenticationWhitelist";
        /// Requests whose rights are not checked, in the format of `authenticationWhitelist`.
        authorization_white_list: String = String::new(), "authorizationWhitelist";
        /// Proxies that the broker trusts to report a client's address, as a comma-separated list of addresses and CIDR
        /// blocks. Default: this machine.
        trusted_proxies: Option<String> = None, "trustedProxies";
        /// Only Apache's `DefaultAuthenticationProvider` is accepted.
        authentication_provider: Option<String> = None, "authenticationProvider";
        /// Only Apache's `LocalAuthenticationMetadataProvider` is accepted.
        authentication_metadata: Option<String> = None, "authenticationMetadataProvider";
        /// Only Apache's stateless and stateful strategies are accepted. The broker checks every request with either
        /// one.
        authentication_strategy: Option<String> = None, "authenticationStrategy";
        /// Only Apache's `DefaultAuthorizationProvider` is accepted.
        authorization_provider: Option<String> = None, "authorizationProvider";
        /// Only Apache's `LocalAuthorizationMetadataProvider` is accepted.
        authorization_metadata: Option<String> = None, "authorizationMetadataProvider";
        /// Only Apache's stateless and stateful strategies are accepted. The broker checks every request with either
        /// one.
        authorization_strategy: Option<String> = None, "authorizationStrategy";
    }
}

impl UserKeys {
    /// Name and secret of `innerClientAuthenticationCredentials`.
    pub(crate) fn inner_account(&self) -> Result<Option<(String, String)>, String> {
        let text = self.inner_client.as_deref();
        text.map(|text| parse_account(INNER_CLIENT, text, "accessKey", "secretKey"))
            .transpose()
    }

    /// The Super users to create at startup.
    pub(crate) fn configured_users(&self) -> Result<ConfiguredUsers, String> {
        let text = self.initial_user.as_deref();
        let initial = text
            .map(|text| parse_account(INITIAL_USER, text, "username", "password"))
            .transpose()?;
        let super_user = |(name, password)| {
            let mut user = UserInfo::default();
            user.username = name;
            user.password = Some(password);
            user.user_type = Some("Super".to_owned());
            user
        };
        Ok(ConfiguredUsers {
            initial: initial.map(super_user),
            inner: self.inner_account()?.map(super_user),
        })
    }

    /// Refuses Java provider and strategy classes other than Apache's own, because this broker cannot reproduce their
    /// checks.
    fn check_classes(&self) -> Result<(), String> {
        for (auth_kind, provider, metadata, strategy) in [
            (
                "Authentication",
                &self.authentication_provider,
                &self.authentication_metadata,
                &self.authentication_strategy,
            ),
            (
                "Authorization",
                &self.authorization_provider,
                &self.authorization_metadata,
                &self.authorization_strategy,
            ),
        ] {
            let package = auth_kind.to_lowercase();
            for (class_suffix, class, prefixes) in [
                ("Provider", provider, &["provider.Default"][..]),
                ("MetadataProvider", metadata, &["provider.Local"]),
                (
                    "Strategy",
                    strategy,
                    &["strategy.Stateless", "strategy.Stateful"],
                ),
            ] {
                let accepted_classes: Vec<String> = prefixes
                    .iter()
                    .map(|prefix| {
                        format!(
                            "org.apache.rocketmq.auth.{package}.{prefix}{auth_kind}{class_suffix}"
                        )
                    })
                    .collect();
                if let Some(class) = class
                    && !accepted_classes.contains(class)
                {
                    return Err(format!(
                        "{package}{class_suffix}={class}: mini-MQ runs no Java classes; leave the key out, or name {}",
                        accepted_classes.join(" or ")
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Parses `text`, the JSON value of the configuration key `key`, and returns its two named fields. The error does not
/// quote the value, which contains a secret.
fn parse_account(
    key: &str,
    text: &str,
    name_field: &str,
    secret_field: &str,
) -> Result<(String, String), String> {
    let field_value = |name| {
        let object = json::read(text).ok()?;
        let value = object.members().ok()?.field(&[name], String::new).ok()?;
        (!value.trim().is_empty()).then_some(value)
    };
    field_value(name_field)
        .zip(field_value(secret_field))
        .ok_or_else(|| {
            format!(
                r#"{key} is wrong: expected {{"{name_field}":"NAME","{secret_field}":"SECRET"}}"#
            )
        })
}

/// Name and secret of the account with which a broker signs its own requests.
pub fn own_account(keys: &BrokerConfig) -> Option<(String, String)> {
    let account = keys.access_key.clone().zip(keys.secret_key.clone());
    account.or_else(|| keys.users.inner_account().ok()?)
}

/// The folder of a broker's `users.json`.
pub fn users_folder(keys: &BrokerConfig) -> PathBuf {
    let in_store = || keys.store.store_path_root_dir.join("config");
    keys.users.folder.clone().unwrap_or_else(in_store)
}

impl BrokerConfig {
    pub(super) fn check_user_keys(&self) -> Result<(), String> {
        let keys = &self.users;
        if keys.authorization_enabled && !keys.authentication_enabled {
            return Err("authorizationEnabled=true needs authenticationEnabled=true: otherwise a client can name any \
                        user".to_owned());
        }
        if self.broker.acl_enable && keys.authentication_enabled && !keys.authorization_enabled {
            return Err("aclEnable=true with authenticationEnabled=true needs authorizationEnabled=true: otherwise no \
                        rights of users are checked".to_owned());
        }
        let access_key_account = self.access_key.clone().zip(self.secret_key.clone());
        if access_key_account
            .zip(keys.inner_account()?)
            .is_some_and(|(account, inner_account)| account != inner_account)
        {
            return Err(format!(
                "accessKey and {INNER_CLIENT} name different accounts for this broker's requests: remove one"
            ));
        }
        keys.check_classes()?;
        let makes_users = !keys.configured_users()?.is_empty() || keys.migrates;
        if makes_users && !keys.authentication_enabled && !self.broker.acl_enable {
            return Err(format!(
                "initAuthenticationUser, {INNER_CLIENT} and migrateAuthFromV1Enabled make users, but this broker would \
                 let everybody in: set authenticationEnabled=true, or remove these keys"
            ));
        }
        self.user_settings().map(drop)
    }

    pub(crate) fn users_file(&self) -> PathBuf {
        users_folder(self).join(USERS_FILE)
    }

    /// The file with the revision of the users that were last replicated within the broker set. It is in the store, so
    /// it survives the loss of `authConfigPath`.
    pub(crate) fn users_revision_file(&self) -> PathBuf {
        self.store
            .store_path_root_dir
            .join("config")
            .join(USERS_REVISION_FILE)
    }

    /// Whether the users file is missing although users were replicated before.
    pub(crate) fn has_lost_users(&self) -> bool {
        self.users_revision_file().exists() && !self.users_file().exists()
    }

    /// `None` if ACL 2.0 is off.
    pub(crate) fn user_settings(&self) -> Result<Option<UserSettings>, String> {
        let keys = &self.users;
        if !keys.authentication_enabled {
            return Ok(None);
        }
        let exemptions =
            |key, list| Exemptions::parse(list).map_err(|error| format!("{key}: {error}"));
        Ok(Some(UserSettings {
            file: self.users_file(),
            cluster: self.broker.broker_cluster_name.clone(),
            authorizes: keys.authorization_enabled,
            without_authentication: exemptions(
                "authenticationWhitelist",
                &keys.authentication_white_list,
            )?,
            without_authorization: exemptions(
                "authorizationWhitelist",
                &keys.authorization_white_list,
            )?,
            trusted_proxies: self
                .trusted_proxies()
                .map_err(|error| format!("trustedProxies: {error}"))?,
        }))
    }

    pub(crate) fn trusted_proxies(&self) -> Result<Vec<Network>, String> {
        let this_machine = || format!("127.0.0.1,::1,{}", own_ip());
        let list = self
            .users
            .trusted_proxies
            .clone()
            .unwrap_or_else(this_machine);
        address_list(&list).map(Network::parse).collect()
    }
}
