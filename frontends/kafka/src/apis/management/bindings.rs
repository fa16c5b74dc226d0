//! Translates between the rules of the cluster and Kafka's ACL bindings, and matches Kafka's filters.
//!
//! A binding has one operation, a rule has several. A rule with all operations is one binding with `ALL`.
//!
//! A binding that no rule expresses is refused, because a similar rule could allow more. In particular, a `*` at the
//! end of a name is an ordinary character for Kafka, and stands for any rest here.

use tidelog_messages::access::{Acl, Effect, Operation, Principal, Resource, ResourceKind};
pub(super) use tidelog_messages::kafka::bindings::{
    ALL, ALLOW, ANY, CLUSTER, DENY, GROUP, LITERAL, MATCH, PREFIXED, TOPIC, TRANSACTIONAL_ID, WILDCARD,
    operations,
};
use tidelog_messages::kafka::bindings::{
    ANONYMOUS, CLUSTER_NAME, host, number, permission_type, principal, range, resource,
};
use tidelog_messages::kafka::{AclCreation, DeleteAclsFilter, ErrorCode};

use crate::errors::Refusal;

/// The resource of a binding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pattern {
    pub(super) resource_type: i8,
    pub(super) name: String,
    pub(super) pattern_type: i8,
}

/// A rule with Kafka's names.
#[derive(Debug)]
pub(super) struct KafkaBinding {
    pub(super) pattern: Pattern,
    pub(super) principal: String,
    pub(super) host: String,
    pub(super) permission_type: i8,
    pub(super) rule: Acl,
}

impl KafkaBinding {
    pub(super) fn of(rule: Acl) -> Self {
        let principal = match &rule.principal {
            Principal::Anonymous => format!("User:{ANONYMOUS}"),
            Principal::User(name) => format!("User:{name}"),
            Principal::Client(name) => format!("Client:{name}"),
            Principal::Role(name) => format!("Role:{name}"),
        };

        let Resource { kind, name } = &rule.resource;
        let (resource_type, name) = match kind {
            ResourceKind::Channel => (TOPIC, name.as_str()),
            ResourceKind::ConsumerGroup => (GROUP, name.as_str()),
            ResourceKind::Transaction => (TRANSACTIONAL_ID, name.as_str()),
            ResourceKind::Cluster => (CLUSTER, CLUSTER_NAME),
        };

        let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
        let (name, pattern_type) = prefix.map_or((name, LITERAL), |prefix| (prefix, PREFIXED));
        Self {
            pattern: Pattern { resource_type, name: name.to_owned(), pattern_type },
            principal,
            host: host(rule.from),
            permission_type: permission_type(rule.effect),
            rule,
        }
    }

    /// The operations of its bindings that `filter` selects.
    pub(super) fn matching(&self, filter: &DeleteAclsFilter) -> Vec<i8> {
        if !self.matches_but_for_operation(filter) {
            return Vec::new();
        }

        let mut operations = match self.has_all() {
            true => vec![ALL],
            false => self.rule.operations.iter().copied().map(number).collect(),
        };
        operations.retain(|operation| [ANY, *operation].contains(&filter.operation));
        operations
    }

    /// Whether `filter` selects one operation of this rule, which has no binding of its own because it is part of `ALL`.
    pub(super) fn hides_match(&self, filter: &DeleteAclsFilter) -> bool {
        let is_single = operations(filter.operation).is_some_and(|named| named.len() == 1);
        self.has_all() && self.matches_but_for_operation(filter) && is_single
    }

    fn has_all(&self) -> bool {
        self.rule.operations.len() == Operation::ALL.len()
    }

    fn matches_but_for_operation(&self, filter: &DeleteAclsFilter) -> bool {
        let Pattern { resource_type, name, pattern_type } = &self.pattern;
        let is =
            |wanted: &Option<String>, found: &str| wanted.as_deref().is_none_or(|wanted| wanted == found);
        let has_name = match (filter.pattern_type_filter, &filter.resource_name_filter) {
            (MATCH, Some(wanted)) if *pattern_type == PREFIXED => wanted.starts_with(name.as_str()),
            (MATCH, Some(wanted)) => wanted == name || name == WILDCARD,
            (_, wanted) => is(wanted, name),
        };

        has_name
            && [ANY, *resource_type].contains(&filter.resource_type_filter)
            && [ANY, MATCH, *pattern_type].contains(&filter.pattern_type_filter)
            && [ANY, self.permission_type].contains(&filter.permission_type)
            && is(&filter.principal_filter, &self.principal)
            && filter.host_filter.as_deref().is_none_or(|wanted| range(wanted) == Ok(self.rule.from))
    }
}

/// Refuses a filter with a part that the client itself calls unknown, as Kafka does.
pub(super) fn check_filter(filter: &DeleteAclsFilter) -> Result<(), Refusal> {
    let parts =
        [filter.resource_type_filter, filter.pattern_type_filter, filter.operation, filter.permission_type];
    if parts.iter().all(|part| *part >= ANY) {
        return Ok(());
    }

    let message =
        "the filter has an unknown type of resource, type of pattern, operation or type of permission";
    Err((ErrorCode::INVALID_REQUEST, message.to_owned()))
}

/// The rule that means the same as `binding`.
pub(super) fn rule(binding: &AclCreation) -> Result<Acl, Refusal> {
    let rule = || {
        let effect = match binding.permission_type {
            ALLOW => Effect::Allow,
            DENY => Effect::Deny,
            _ => return Err("its type of permission is only for filters: use ALLOW or DENY"),
        };
        let principal = principal(&binding.principal)?;
        let resource = resource(binding)?;
        let operations = operations(binding.operation).ok_or(
            "its operation is not ALL, READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, DESCRIBE_CONFIGS or \
             ALTER_CONFIGS: leave it out. An idempotent producer needs only WRITE on a topic",
        )?;
        Ok(Acl { principal, resource, operations, effect, from: range(&binding.host)? })
    };
    rule().map_err(|problem| {
        (ErrorCode::INVALID_REQUEST, format!("E2230 the ACL was not added, because {problem}"))
    })
}
