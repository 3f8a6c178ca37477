//! The admin requests for RocketMQ 4.x accounts and white lists (`plain_acl.yml`; `PlainPermissionManager` of RocketMQ
//! 4.9.8). No answer contains a secret key.

use std::sync::Arc;

use minimq_common::acl::{AccessControl, AccountUpdate, DIGEST_FIELD, Secret};
use minimq_protocol::Command;
use minimq_protocol::body::{AclFileVersions, DataVersion};
use minimq_protocol::code::response;
use minimq_protocol::header::{
    CreateAccessConfigRequest, DeleteAccessConfigRequest, GetBrokerAclConfigResponse,
    UpdateGlobalWhiteAddrsConfigRequest,
};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::wire::signature::ACCESS_KEY;

use super::super::context::{Handled, success};
use crate::base::Refusal;
use crate::services::Broker;

fn require_access_control(
    broker: &Broker,
    failure_code: i32,
) -> Result<&Arc<AccessControl>, Refusal> {
    let off = || {
        Refusal::new(failure_code, "access control is off (aclEnable=false)")
            .with_kind(RefusalKind::AccessControlOff)
    };
    broker.access.as_ref().ok_or_else(off)
}

fn split_list(list: &str) -> Vec<String> {
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
        .map(str::to_owned)
        .collect()
}

pub(crate) fn update_account(broker: &Arc<Broker>, request: &Command) -> Handled {
    let failure_code = response::UPDATE_AND_CREATE_ACL_CONFIG_FAILED;
    let header: CreateAccessConfigRequest<'_> = request.header()?;
    let owned = |text: Option<&str>| text.map(str::to_owned);
    let update = AccountUpdate {
        access_key: header.access_key.to_owned(),
        secret_key: header.secret_key.map(|secret| Secret(secret.to_owned())),
        white_remote_address: owned(header.white_remote_address),
        admin: header.admin,
        default_topic_perm: owned(header.default_topic_perm),
        default_group_perm: owned(header.default_group_perm),
        topic_perms: header.topic_perms.map(split_list),
        group_perms: header.group_perms.map(split_list),
    };
    require_access_control(broker, failure_code)?
        .update_account(&update)
        .map_err(|error| Refusal::new(failure_code, error.to_string()))?;
    tracing::info!(account = header.access_key, "account set");
    Ok(success(request))
}

pub(crate) fn delete_account(broker: &Arc<Broker>, request: &Command) -> Handled {
    let failure_code = response::DELETE_ACL_CONFIG_FAILED;
    let header: DeleteAccessConfigRequest<'_> = request.header()?;
    let key = header.access_key;
    require_access_control(broker, failure_code)?.delete_account(key).map_err(|error| {
        let remark = format!(
            "The accesskey[{key}] corresponding to accessConfig has been deleted failed. {error}"
        );
        Refusal::new(failure_code, remark)
    })?;
    tracing::info!(account = key, "account deleted");
    Ok(success(request))
}

pub(crate) fn update_white_list(broker: &Arc<Broker>, request: &Command) -> Handled {
    let failure_code = response::UPDATE_GLOBAL_WHITE_ADDRS_CONFIG_FAILED;
    let header: UpdateGlobalWhiteAddrsConfigRequest<'_> = request.header()?;
    let list = header.global_white_addrs;
    require_access_control(broker, failure_code)?
        .update_white_list(&split_list(list), header.acl_file_full_path)
        .map_err(|error| {
            let remark =
                format!("The globalWhiteAddresses[{list}] has been updated failed. {error}");
            Refusal::new(failure_code, remark)
        })?;
    tracing::info!(list, "global white list set");
    Ok(success(request))
}

/// Returns the version of each ACL file, and a digest of the access rules by which brokers can be compared.
pub(crate) fn get_acl_versions(broker: &Arc<Broker>, request: &Command) -> Handled {
    let control = require_access_control(broker, response::SYSTEM_ERROR)?;
    let versions = control.versions();
    let digest = control.digest(request.ext.get(ACCESS_KEY).unwrap_or_default());
    let data_version_of = |file: minimq_common::acl::FileVersion| DataVersion {
        counter: file.version.counter,
        timestamp: file.version.timestamp,
    };
    let first_file_version = versions
        .first()
        .cloned()
        .map(data_version_of)
        .unwrap_or_default();
    let all_versions = AclFileVersions(
        versions
            .into_iter()
            .map(|file| (file.path.display().to_string(), data_version_of(file)))
            .collect(),
    );
    let text = |json: Vec<u8>| String::from_utf8_lossy(&json).into_owned();
    let first_file_version = text(first_file_version.to_wire());
    let all_versions = text(all_versions.to_wire());
    let header = GetBrokerAclConfigResponse {
        version: &first_file_version,
        all_acl_file_version: Some(&all_versions),
        broker_name: &broker.identity.name,
        broker_addr: &broker.identity.address,
        cluster_name: &broker.identity.cluster,
    };
    Ok(success(request)
        .with_header(&header)
        .with_ext(DIGEST_FIELD, &digest))
}
