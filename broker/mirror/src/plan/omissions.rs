//! The *plan* is the report that an operator gets before creating a mirror of a source cluster. This part lists
//! what the source has and the mirror does not copy, such as quotas, so that an operator is not surprised
//! later.
//!
//! The list leaves out a kind of object only if the source says that it has none. If the source does not
//! tell, the list has the kind with an unknown count.

use std::collections::BTreeSet;

use tidelog_messages::kafka::{
    DescribeClientQuotasRequest, ErrorCode, ListTransactionsRequest, QuotaEntity, QuotaEntry,
};
use tidelog_messages::protocol::PlanOmission;
use tidelog_wire::lengths::wide;

use super::Planner;
use crate::source::printable;
use crate::sync::rules::is_tidelog;

/// Most names of one kind in a plan.
const EXAMPLES_MAX: usize = 10;

impl Planner<'_> {
    /// Lists a kind of thing, unless the source has none. `names` is `None` if the source does not tell.
    pub(super) fn omit(&mut self, what: &str, names: Option<BTreeSet<String>>, next_step: &str) {
        if names.as_ref().is_some_and(BTreeSet::is_empty) {
            return;
        }
        self.plan.omitted.push(PlanOmission {
            what: what.to_owned(),
            count: names.as_ref().map(|names| wide(names.len())),
            examples: names.into_iter().flatten().take(EXAMPLES_MAX).map(|name| printable(&name)).collect(),
            next_step: next_step.to_owned(),
        });
    }

    /// The kinds that no other check meets.
    pub(super) async fn list_omissions(&mut self, reaches_all: bool) {
        let topics = self.metadata.topics.iter();
        let others = topics.filter(|(name, topic)| !topic.is_internal && !self.spec.has_topic(name));
        let others = others.map(|(name, _)| name.clone()).collect();
        self.omit("other topics", Some(others), "to copy them, widen `--topics`");
        if !self.spec.groups.iter().any(|pattern| pattern == "*") {
            self.omit("other groups", None, "to copy their offsets, widen `--groups`");
        }

        let quotas = self.quotas().await;
        self.omit("quotas", quotas, "set byte rates with `tidelog quota set`; tidelog has no other quotas");
        let ids = if reaches_all { self.transactional_ids().await } else { None };
        self.omit("transactional ids", ids, "restart their producers when they move");
        self.omit(
            "settings of brokers",
            None,
            "set defaults for new topics with `tidelog channel configure '*'`",
        );
        if is_tidelog(&self.metadata.cluster_id) {
            self.omit("cursors", None, "set them again after the promotion");
        }
    }

    async fn quotas(&self) -> Option<BTreeSet<String>> {
        let answer = self.client.ask(None, DescribeClientQuotasRequest::default()).await.ok()?;
        let entries = answer.entries.unwrap_or_default();
        (answer.error_code == ErrorCode::NONE).then(|| entries.iter().map(owner_of).collect())
    }

    /// A source with ACLs hides those that the mirror's user may not describe, without an error.
    async fn transactional_ids(&self) -> Option<BTreeSet<String>> {
        let mut ids = BTreeSet::new();
        for address in self.metadata.brokers.values() {
            let answer = self.client.ask(Some(address), ListTransactionsRequest::default()).await.ok()?;
            if answer.error_code != ErrorCode::NONE {
                return None;
            }
            ids.extend(answer.transaction_states.into_iter().map(|one| one.transactional_id));
        }
        (!ids.is_empty() || matches!(self.client.acls().await, Ok(None))).then_some(ids)
    }
}

/// Such as `user shop and client-id *`.
fn owner_of(quota: &QuotaEntry) -> String {
    let part = |QuotaEntity { entity_type, entity_name }: &QuotaEntity| {
        format!("{entity_type} {}", entity_name.as_deref().unwrap_or("*"))
    };
    quota.entity.iter().map(part).collect::<Vec<_>>().join(" and ")
}
