//! An operator needs to see why a client was refused, but a client must not be able to flood the node's log.
//! So this module logs refused requests, with their client and resource, at a limited rate
//! (`super::throttle`). The audit log counts all refusals.

use tidelog_messages::access::Operation;
use tidelog_state::cluster::events::quoted;

use super::Context;
use super::activity::ActivityKind;

impl Context {
    /// Logs that the client lacks a permission. If a rule denies it, another allowance would not help.
    pub(super) fn log_denial(&self, operation: Operation, resource: &str, is_denied: bool) {
        let next = if is_denied {
            "remove the denial that `tidelog acl list` shows"
        } else {
            "run `tidelog acl add`"
        };
        self.log_refusal(&format!(
            "E2151 refused a request, because the client lacks the permission `{}` on {}: if it should have that, \
             {next}",
            operation.name(),
            quoted(resource)
        ));
    }

    pub(crate) fn log_refusal(&self, line: &str) {
        self.note_activity(ActivityKind::Refusal, line);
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
