//! Rules for access, passwords and quotas.

#![expect(missing_docs, reason = "Kafka's protocol guide describes the fields")]

use std::fmt;

use bytes::Bytes;

use super::security::Secret;
use crate::kafka::ErrorCode;
use crate::kafka::table::messages;

/// A floating-point number as its bits, so that messages can be compared.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct FloatBits(pub u64);

impl fmt::Debug for FloatBits {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?}", f64::from_bits(self.0))
    }
}

messages! {
    /// Asks for the rules that match a filter. `None` matches every text.
    pub struct DescribeAclsRequest {
        resource_type_filter: i8,
        resource_name_filter: Option<String>,
        pattern_type_filter: i8,
        principal_filter: Option<String>,
        host_filter: Option<String>,
        operation: i8,
        permission_type: i8,
    }

    /// The matching rules, by resource.
    pub struct DescribeAclsResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        resources: Vec<DescribeAclsResource>,
    }

    /// The rules for one name or prefix.
    pub struct DescribeAclsResource {
        resource_type: i8,
        resource_name: String,
        pattern_type: i8,
        acls: Vec<AclDescription>,
    }

    /// One operation of one principal.
    pub struct AclDescription {
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }

    /// Adds rules.
    pub struct CreateAclsRequest {
        creations: Vec<AclCreation>,
    }

    /// A rule to add.
    pub struct AclCreation {
        resource_type: i8,
        resource_name: String,
        resource_pattern_type: i8,
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }

    /// The results, in the order of the request.
    pub struct CreateAclsResponse {
        throttle_time_ms: i32,
        results: Vec<AclCreationResult>,
    }

    /// The result for one rule.
    pub struct AclCreationResult {
        error_code: ErrorCode,
        error_message: Option<String>,
    }

    /// Removes the rules that match any filter.
    pub struct DeleteAclsRequest {
        filters: Vec<DeleteAclsFilter>,
    }

    /// A filter, as in [`DescribeAclsRequest`].
    pub struct DeleteAclsFilter {
        resource_type_filter: i8,
        resource_name_filter: Option<String>,
        pattern_type_filter: i8,
        principal_filter: Option<String>,
        host_filter: Option<String>,
        operation: i8,
        permission_type: i8,
    }

    /// The results, in the order of the filters.
    pub struct DeleteAclsResponse {
        throttle_time_ms: i32,
        filter_results: Vec<DeleteAclsFilterResult>,
    }

    /// The rules that one filter matched.
    pub struct DeleteAclsFilterResult {
        error_code: ErrorCode,
        error_message: Option<String>,
        matching_acls: Vec<DeleteAclsMatchingAcl>,
    }

    /// A rule, and whether it was removed.
    pub struct DeleteAclsMatchingAcl {
        error_code: ErrorCode,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
        pattern_type: i8,
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }

    /// Asks for the quotas of users, clients or addresses.
    pub struct DescribeClientQuotasRequest {
        components: Vec<QuotaComponent>,
        strict: bool,
    }

    /// A part of the filter for quotas.
    pub struct QuotaComponent {
        entity_type: String,
        match_type: i8,
        _match: Option<String>,
    }

    /// The matching quotas.
    pub struct DescribeClientQuotasResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        entries: Option<Vec<QuotaEntry>>,
    }

    /// The quotas of one entity.
    pub struct QuotaEntry {
        entity: Vec<QuotaEntity>,
        values: Vec<QuotaValue>,
    }

    /// A user, a client or an address.
    pub struct QuotaEntity {
        entity_type: String,
        entity_name: Option<String>,
    }

    /// One quota.
    pub struct QuotaValue {
        key: String,
        value: FloatBits,
    }

    /// Sets or removes quotas.
    pub struct AlterClientQuotasRequest {
        entries: Vec<QuotaAlteration>,
        validate_only: bool,
    }

    /// The changes of one entity.
    pub struct QuotaAlteration {
        entity: Vec<QuotaEntity>,
        ops: Vec<QuotaOperation>,
    }

    /// Sets or removes one quota.
    pub struct QuotaOperation {
        key: String,
        value: FloatBits,
        remove: bool,
    }

    /// The result for each entity.
    pub struct AlterClientQuotasResponse {
        throttle_time_ms: i32,
        entries: Vec<QuotaAlterationResult>,
    }

    /// The result for one entity.
    pub struct QuotaAlterationResult {
        error_code: ErrorCode,
        error_message: Option<String>,
        entity: Vec<QuotaEntity>,
    }

    /// Asks for the mechanisms of users. Without names, for those of all users.
    pub struct DescribeUserScramCredentialsRequest {
        users: Option<Vec<ScramUserName>>,
    }

    /// A user.
    pub struct ScramUserName {
        name: String,
    }

    /// The mechanisms of users.
    pub struct DescribeUserScramCredentialsResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        results: Vec<DescribeUserScramCredentialsResult>,
    }

    /// The mechanisms of one user.
    pub struct DescribeUserScramCredentialsResult {
        user: String,
        error_code: ErrorCode,
        error_message: Option<String>,
        credential_infos: Vec<ScramCredentialInfo>,
    }

    /// A mechanism for which a user has a password.
    pub struct ScramCredentialInfo {
        mechanism: i8,
        iterations: i32,
    }

    /// Removes and sets passwords.
    pub struct AlterUserScramCredentialsRequest {
        deletions: Vec<ScramCredentialDeletion>,
        upsertions: Vec<ScramCredentialUpsertion>,
    }

    /// Removes the password of a user for one mechanism.
    pub struct ScramCredentialDeletion {
        name: String,
        mechanism: i8,
    }

    /// Sets the password of a user for one mechanism. `salted_password` is enough to log in.
    pub struct ScramCredentialUpsertion {
        name: String,
        mechanism: i8,
        iterations: i32,
        salt: Bytes,
        salted_password: Secret,
    }

    /// One result for each user.
    pub struct AlterUserScramCredentialsResponse {
        throttle_time_ms: i32,
        results: Vec<AlterUserScramCredentialsResult>,
    }

    /// The result of all changes of one user.
    pub struct AlterUserScramCredentialsResult {
        user: String,
        error_code: ErrorCode,
        error_message: Option<String>,
    }
}
