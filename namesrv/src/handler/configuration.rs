//! Handles the requests that change and read the name server's configuration at run time (`DefaultRequestProcessor` of
//! RocketMQ 4.9.8).

use minimq_common::config::{UpdateError, find_key};
use minimq_common::properties_file::PropertiesFile;
use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::report::health::DEPLOYMENT;
use minimq_remoting::Connection;

use super::{HandlerResult, Refusal, State, success};
use crate::config::{NamesrvConfig, is_forbidden};

impl State {
    /// Applies the settings in the request's body, all or nothing. Refuses the request if a key is unknown, forbidden
    /// or would have no effect, or if a value is invalid.
    pub(super) fn update_config(
        &self,
        request: &Command,
        connection: &Connection,
    ) -> HandlerResult {
        // `node_problems` is set only inside `minimq node`.
        if self.node_problems.is_some() {
            return Err(Refusal::error(
                "a node refuses updateNamesrvConfig, because it derives its name server's keys at each start. For \
                 other values, run mqnamesrv and mqbroker as separate programs",
            ));
        }
        let peer = connection.peer();
        let requested = PropertiesFile::parse(&request.body)
            .map_err(|_| Refusal::error("string2Properties error"))?;
        let config = self.config.get();
        for entry in requested.entries() {
            let key = entry.key.trim();
            // The request may use an alias, but the list of forbidden keys has canonical names.
            let name = find_key::<NamesrvConfig>(key).map_or(key, |key| key.name);
            if is_forbidden(name, &config) || is_forbidden(key, &config) {
                tracing::warn!(%peer, "change of {key} refused: no request may change it");
                return Err(Refusal::With(
                    response::NO_PERMISSION,
                    "Can not update config in black list.".to_owned(),
                ));
            }
        }
        let update = match self.config.update(&requested) {
            Ok(update) => update,
            Err(error) => {
                if matches!(error, UpdateError::NotStored(_)) {
                    tracing::error!(%peer, "{error}");
                } else {
                    tracing::warn!(%peer, "change of settings refused: {error}");
                }
                let refusal =
                    Command::response_to(request, error.code()).with_remark(error.to_string());
                return Ok(refusal.with_refusal_kind(error.refusal_kind()));
            }
        };
        for change in &update.changed {
            let text = |value: &Option<String>| value.clone().unwrap_or_default();
            let (old, new) = (text(&change.old), text(&change.new));
            tracing::info!(%peer, "{} changed from {old} to {new}", change.key);
        }
        for (key, origin) in &update.overridden_at_start {
            tracing::warn!(
                "{key} is also set by {origin}, which overrides this change at the next start"
            );
        }
        (self.on_update)(&update, &self.config.get());
        Ok(success(request))
    }

    /// Returns all settings in the body. For admin tools, the header fields also report this server's health problems,
    /// and describe the `minimq node` process in which it runs, if any.
    pub(super) fn show_config(&self, request: &Command) -> Command {
        let mut answer = success(request).with_body(self.config.export());
        for (name, value) in self.own_problems().to_fields() {
            answer.ext.push(name, &value);
        }
        if let Some(deployment) = &self.deployment {
            answer.ext.push(DEPLOYMENT, &deployment.to_field());
        }
        answer
    }
}
