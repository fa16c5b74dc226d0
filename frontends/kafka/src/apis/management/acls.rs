//! `DescribeAcls`, `CreateAcls` and `DeleteAcls`. They read and change the same rules as `tidelog acl`.
//!
//! Each request begins with the rules that the cluster had acknowledged at that time. Each change is one entry in the
//! meta group, and has its own result. Denials are added first, and within a filter deleted last.
//!
//! Not here: what a binding and a filter mean (`super::bindings`).

use std::collections::BTreeMap;

use tidelog_broker::Broker;
use tidelog_messages::access::{Acl, Operation};
use tidelog_messages::kafka::{
    AclCreation, AclCreationResult, AclDescription, CreateAclsRequest, CreateAclsResponse, DeleteAclsFilter,
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse, ErrorCode,
};
use tidelog_messages::protocol::AccessRequest;

use super::bindings::{self, ALL, DENY, KafkaBinding, Pattern};
use super::changes::Changes;
use crate::errors::{self, Refusal};

async fn rules(broker: &Broker) -> Result<Vec<Acl>, Refusal> {
    broker.access().rules().await.map_err(|error| errors::of_cluster(&error))
}

pub(super) async fn describe(broker: &Broker, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let filter = DeleteAclsFilter {
        resource_type_filter: request.resource_type_filter,
        resource_name_filter: request.resource_name_filter,
        pattern_type_filter: request.pattern_type_filter,
        principal_filter: request.principal_filter,
        host_filter: request.host_filter,
        operation: request.operation,
        permission_type: request.permission_type,
    };

    let rules = match rules(broker).await.and_then(|rules| bindings::check_filter(&filter).map(|()| rules)) {
        Ok(rules) => rules,
        Err(refused) => return errors::refusal!(DescribeAclsResponse, refused),
    };
    let mut found: BTreeMap<Pattern, Vec<AclDescription>> = BTreeMap::new();

    for shown in rules.into_iter().map(KafkaBinding::of) {
        for operation in shown.matching(&filter) {
            let principal = shown.principal.clone();
            let host = shown.host.clone();
            let described =
                AclDescription { principal, host, operation, permission_type: shown.permission_type };
            found.entry(shown.pattern.clone()).or_default().push(described);
        }
    }

    let resources = found.into_iter().map(|(Pattern { resource_type, name, pattern_type }, acls)| {
        DescribeAclsResource { resource_type, resource_name: name, pattern_type, acls }
    });
    DescribeAclsResponse { resources: resources.collect(), ..Default::default() }
}

pub(super) async fn create(broker: &Broker, request: CreateAclsRequest) -> CreateAclsResponse {
    let results = create_all(broker, &request.creations).await;
    let results = results.unwrap_or_else(|refused| vec![Err(refused); request.creations.len()]);
    let results = results.into_iter().map(errors::fields);
    let results = results.map(|(error_code, error_message)| AclCreationResult { error_code, error_message });
    CreateAclsResponse { results: results.collect(), ..Default::default() }
}

async fn create_all(broker: &Broker, creations: &[AclCreation]) -> Result<Vec<Result<(), Refusal>>, Refusal> {
    let mut changes = Changes::begin(broker, Operation::Alter)?;
    let known = rules(broker).await?;
    let known: BTreeMap<_, _> = known.iter().map(|rule| (rule.key(), &rule.operations)).collect();
    // So a client that repeats a large request after its timeout gets further.
    let exists = |rule: &Acl| known.get(&rule.key()).is_some_and(|known| rule.operations.is_subset(known));
    let mut results = vec![Ok(()); creations.len()];
    let (denials, others): (Vec<_>, Vec<_>) =
        creations.iter().enumerate().partition(|(_, binding)| binding.permission_type == DENY);

    for (place, binding) in denials.into_iter().chain(others) {
        let result = match bindings::rule(binding) {
            Ok(rule) if exists(&rule) => Ok(()),
            Ok(rule) => changes.make(AccessRequest::Allow(rule)).await,
            Err(refused) => Err(refused),
        };
        if let Some(slot) = results.get_mut(place) {
            *slot = result;
        }
    }
    Ok(results)
}

pub(super) async fn delete(broker: &Broker, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let results = delete_all(broker, &request.filters).await;
    let results = results.unwrap_or_else(|refused| vec![failed(refused); request.filters.len()]);
    DeleteAclsResponse { filter_results: results, ..Default::default() }
}

fn failed(refused: Refusal) -> DeleteAclsFilterResult {
    errors::refusal!(DeleteAclsFilterResult, refused)
}

/// A binding is in the result of the first filter that matches it, or a small request could have an answer of any size.
async fn delete_all(
    broker: &Broker,
    filters: &[DeleteAclsFilter],
) -> Result<Vec<DeleteAclsFilterResult>, Refusal> {
    let mut changes = Changes::begin(broker, Operation::Alter)?;
    let mut left: Vec<KafkaBinding> = rules(broker).await?.into_iter().map(KafkaBinding::of).collect();
    left.sort_by_key(|shown| shown.rule.effect);

    let mut results = Vec::with_capacity(filters.len());
    for filter in filters {
        results.push(match bindings::check_filter(filter) {
            Ok(()) => {
                let matching_acls = withdraw(&mut changes, &mut left, filter).await;
                DeleteAclsFilterResult { matching_acls, ..Default::default() }
            }
            Err(refused) => failed(refused),
        });
        // Each filter goes through all rules.
        tokio::task::yield_now().await;
    }

    // The client wants such an operation to end. An answer without a match would say that nothing allows it.
    for (filter, result) in
        filters.iter().zip(&mut results).filter(|(_, result)| result.error_code == ErrorCode::NONE)
    {
        let message = "E2233 the operation is still allowed or denied, because it is part of an ACL with the operation ALL: \
                       remove that ACL, and then add the operations that should stay";
        let kept = left.extract_if(.., |shown| shown.hides_match(filter));
        let refused = || Err((ErrorCode::INVALID_REQUEST, message.to_owned()));
        result.matching_acls.extend(kept.map(|shown| matching_acl(&shown, ALL, refused())));
        tokio::task::yield_now().await;
    }
    Ok(results)
}

/// Withdraws the operations that `filter` selects, and takes them out of `rules`.
async fn withdraw(
    changes: &mut Changes<'_>,
    rules: &mut [KafkaBinding],
    filter: &DeleteAclsFilter,
) -> Vec<DeleteAclsMatchingAcl> {
    let mut matching = Vec::new();
    for shown in rules {
        let numbers = shown.matching(filter);
        if numbers.is_empty() {
            continue;
        }

        let operations = numbers.iter().copied().filter_map(bindings::operations).flatten().collect();
        let withdrawn = Acl { operations, ..shown.rule.clone() };
        shown.rule.operations.retain(|operation| !withdrawn.operations.contains(operation));
        let result = changes.make(AccessRequest::Withdraw(withdrawn)).await;
        matching.extend(numbers.into_iter().map(|number| matching_acl(shown, number, result.clone())));
    }
    matching
}

fn matching_acl(shown: &KafkaBinding, operation: i8, result: Result<(), Refusal>) -> DeleteAclsMatchingAcl {
    let (error_code, error_message) = errors::fields(result);
    DeleteAclsMatchingAcl {
        error_code,
        error_message,
        resource_type: shown.pattern.resource_type,
        resource_name: shown.pattern.name.clone(),
        pattern_type: shown.pattern.pattern_type,
        principal: shown.principal.clone(),
        host: shown.host.clone(),
        operation,
        permission_type: shown.permission_type,
    }
}
