//! Logs refused requests with their client and resource, at a limited rate (`super::throttle`).

use tidelog_state::cluster::events::quoted;
use tidelog_wire::access::Operation;
use tidelog_wire::kafka::ErrorCode;

use crate::Broker;

impl Broker {
    /// Logs that the client lacks a permission.
    pub(super) fn log_denial(&self, operation: Operation, resource: &str) {
        self.log_refusal(&format!(
            "E2151 refused a request, because the client lacks the permission `{}` on {}: if it should have that, \
             run `tidelog acl add`",
            operation.name(),
            quoted(resource)
        ));
    }

    /// Logs a refused `request` about a consumer group, if `code` means that a limit is reached.
    pub(crate) fn log_group_limit(&self, request: &str, name: &str, code: ErrorCode) {
        if matches!(code, ErrorCode::GROUP_MAX_SIZE_REACHED | ErrorCode::INVALID_COMMIT_OFFSET_SIZE) {
            self.log_refusal(&format!(
                "E2152 refused a {request} of consumer group {}, because a limit of groups, members or bytes is reached: \
                 see `tidelog health`, and delete unused groups with `tidelog group delete`",
                quoted(name)
            ));
        }
    }

    pub(super) fn log_refusal(&self, line: &str) {
        let Some(left_out) = self.shared.refusals.admit(self.shared.effects.now(), &self.principal, line)
        else {
            return;
        };
        let client = quoted(&self.actor().unwrap_or_else(|| "node".to_owned()));
        let from = match self.address {
            Some(address) if address.port() == 0 => address.ip().to_string(),
            Some(address) => address.to_string(),
            None => "unknown".to_owned(),
        };
        tracing::warn!(%client, %from, left_out, "{line}");
    }
}
