//! One connection to a broker of a *source*, the cluster that a mirror copies.
//!
//! The connection pairs each type of request with the type of its response, and chooses the API version. Each
//! wait has a time limit, so that a silent broker cannot block the mirror.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tidelog_messages::kafka::{self, ApiKey, Request, Response};
use tidelog_node::runtime::Executor;

use super::{Link, SourceError};

/// Longest wait for the response to a request with records, which may be large.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest wait for any other response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// A request with the type of its response.
pub trait Question: Send {
    /// The response.
    type Answer;

    /// The request as a variant.
    fn request(self) -> Request;

    /// `None` if the response belongs to another API.
    fn answer(response: Response) -> Option<Self::Answer>;
}

macro_rules! questions {
    ($($api:ident $request:ident $response:ident;)+) => {$(
        impl Question for kafka::$request {
            type Answer = kafka::$response;

            fn request(self) -> Request {
                Request::$api(self)
            }

            fn answer(response: Response) -> Option<Self::Answer> {
                if let Response::$api(answer) = response { Some(answer) } else { None }
            }
        }
    )+};
}

questions! {
    AlterShareGroupOffsets AlterShareGroupOffsetsRequest AlterShareGroupOffsetsResponse;
    ConsumerGroupDescribe ConsumerGroupDescribeRequest ConsumerGroupDescribeResponse;
    CreatePartitions CreatePartitionsRequest CreatePartitionsResponse;
    CreateTopics CreateTopicsRequest CreateTopicsResponse;
    DescribeAcls DescribeAclsRequest DescribeAclsResponse;
    DescribeClientQuotas DescribeClientQuotasRequest DescribeClientQuotasResponse;
    DescribeCluster DescribeClusterRequest DescribeClusterResponse;
    DescribeConfigs DescribeConfigsRequest DescribeConfigsResponse;
    DescribeGroups DescribeGroupsRequest DescribeGroupsResponse;
    DescribeLogDirs DescribeLogDirsRequest DescribeLogDirsResponse;
    DescribeShareGroupOffsets DescribeShareGroupOffsetsRequest DescribeShareGroupOffsetsResponse;
    DescribeUserScramCredentials DescribeUserScramCredentialsRequest DescribeUserScramCredentialsResponse;
    Fetch FetchRequest FetchResponse;
    FindCoordinator FindCoordinatorRequest FindCoordinatorResponse;
    InitProducerId InitProducerIdRequest InitProducerIdResponse;
    ListGroups ListGroupsRequest ListGroupsResponse;
    ListOffsets ListOffsetsRequest ListOffsetsResponse;
    ListTransactions ListTransactionsRequest ListTransactionsResponse;
    Metadata MetadataRequest MetadataResponse;
    OffsetCommit OffsetCommitRequest OffsetCommitResponse;
    OffsetFetch OffsetFetchRequest OffsetFetchResponse;
    OffsetForLeaderEpoch OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse;
    Produce ProduceRequest ProduceResponse;
    ShareGroupDescribe ShareGroupDescribeRequest ShareGroupDescribeResponse;
}

/// A connection to a broker of the right cluster. After an error or a dropped request, each request fails.
pub struct Connection {
    name: String,
    address: String,
    versions: Vec<kafka::ApiVersion>,
    /// A request takes the link, and returns it only with its response.
    link: Option<Box<dyn Link>>,
    executor: Arc<dyn Executor>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "connection to {} of `{}`", self.address, self.name)
    }
}

impl Connection {
    pub(super) fn new(name: &str, link: Box<dyn Link>, executor: Arc<dyn Executor>) -> Self {
        let address = link.address().to_owned();
        let versions = link.versions().to_vec();
        Self { name: name.to_owned(), address, versions, link: Some(link), executor }
    }

    /// The address of the broker.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The highest version of `api` that both sides know.
    #[must_use]
    pub fn version(&self, api: ApiKey) -> Option<i16> {
        api.client_version(&self.versions)
    }

    /// Uses no version of `api` above `last` from now on. All requests of a fetch session need the same one.
    pub fn limit_version(&mut self, api: ApiKey, last: i16) {
        for offered in self.versions.iter_mut().filter(|offered| offered.api_key == api.number()) {
            offered.max_version = offered.max_version.min(last);
        }
    }

    /// Sends a request in the highest common version. A fetch with a topic that has no id uses names, so at most
    /// version 12.
    ///
    /// # Errors
    /// There is no response. The error codes in a response are left to the caller.
    pub async fn ask<Q: Question>(&mut self, question: Q) -> Result<Q::Answer, SourceError> {
        let response = self.exchange(question.request()).await?;
        Q::answer(response).ok_or_else(|| SourceError::Malformed {
            name: self.name.clone(),
            address: self.address.clone(),
            found: "the response of another API".to_owned(),
        })
    }

    pub(super) fn is_open(&self) -> bool {
        self.link.is_some()
    }

    async fn exchange(&mut self, request: Request) -> Result<Response, SourceError> {
        let api = request.api();
        let Some(mut version) = self.version(api) else {
            return Err(SourceError::Unsupported {
                name: self.name.clone(),
                address: self.address.clone(),
                api,
            });
        };

        if let Request::Fetch(fetch) = &request
            && fetch.topics.iter().any(|topic| topic.topic_id.0 == 0)
        {
            version = version.min(12);
        }

        let limit =
            if matches!(api, ApiKey::Fetch | ApiKey::Produce) { RECORDS_TIMEOUT } else { RESPONSE_TIMEOUT };
        let Some(mut link) = self.link.take() else {
            return Err(self.unreachable("an earlier request has closed the connection".to_owned()));
        };
        let Ok(mut response) = self.executor.timeout(limit, link.ask(version, request)).await else {
            return Err(self.unreachable(format!("{} took more than {} s", api.name(), limit.as_secs())));
        };

        // Before release 2.4, Kafka tells old epochs during a reassignment, and refuses each fetch with them (KAFKA-9212).
        if let Ok(Response::Metadata(found)) = &mut response
            && version < 9
        {
            found
                .topics
                .iter_mut()
                .flat_map(|topic| &mut topic.partitions)
                .for_each(|one| one.leader_epoch = -1);
        }

        self.link = response.is_ok().then_some(link);
        response
    }

    fn unreachable(&self, cause: String) -> SourceError {
        SourceError::Unreachable { name: self.name.clone(), address: self.address.clone(), cause }
    }
}
