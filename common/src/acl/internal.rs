//! Not for users: the parts of access control that our own crates share. They may change in any release.

pub use super::audit::{AuditedChange, audit_change_via};
pub use super::catalog::CatalogUsers;
pub use super::check::{Caller, Denied, ViaGateway};
pub use super::first_users::{ConfiguredUsers, provide_users};
pub use super::level::{Level, is_topic_of_group};
pub use super::needs::{Ask, Row, TABLE, asks_of, rights_in_fields};
pub use super::network::Network;
pub use super::right::{Actions, Plain, Right, Target};
pub use super::rights::Rights;
pub use super::servers::SERVER_ACCOUNTS_FILE;
pub use super::settings::{Exemptions, UserSettings};
pub use super::user_file::{
    USERS_FILE, declare_only_writer, reload_changed_users, replace_users, why_unstored,
};
pub use super::users::{USER_REMARK, UserError, Users};
