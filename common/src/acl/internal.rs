//! Re-exports the parts of access control that other mini-MQ crates need. This is not public API, and may change in any
//! release.

pub use super::audit::{AuditedChange, audit_change_via};
pub use super::catalog::CatalogUsers;
pub use super::check::{Caller, Denied, ViaGateway};
pub use super::initial_users::{ConfiguredUsers, create_initial_users};
pub use super::level::{AccessLevel, is_retry_or_dlq_topic};
pub use super::needs::{
    REQUIRED_RIGHTS, Requirement, RequirementRow, requirements_of, rights_in_fields,
};
pub use super::network::Network;
pub use super::right::{Actions, PlainRequirement, Right, Target};
pub use super::rights::Rights;
pub use super::servers::SERVER_ACCOUNTS_FILE;
pub use super::settings::{Exemptions, UserSettings};
pub use super::user_file::{
    USERS_FILE, declare_only_writer, reload_changed_users, replace_users,
    unsaved_revocation_warning,
};
pub use super::users::{USER_REMARK, UserError, Users};
