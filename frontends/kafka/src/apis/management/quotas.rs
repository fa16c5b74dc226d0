//! `DescribeClientQuotas` and `AlterClientQuotas`: the byte rates of users and client ids.
//!
//! All changes of one entity are one entry in the meta group. If one of them is refused, none is made. Kafka's other
//! quotas are refused, because a stored one would look enforced. Their removal succeeds: nobody has them.

use std::collections::BTreeMap;

use tidelog_broker::Broker;
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, ErrorCode, FloatBits, QuotaAlteration, QuotaAlterationResult, QuotaEntity,
    QuotaEntry, QuotaOperation, QuotaValue,
};
use tidelog_messages::protocol::AccessRequest;
use tidelog_messages::quotas::{Direction, Entity, Name, QuotaChange, RATE_MAX, RateChange, Rates};

use super::changes::Changes;
use crate::errors::{self, Refusal};

/// Kafka's types of entities. Nobody has a quota of the last one.
const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";
/// Kafka's other quotas of users and client ids.
const UNENFORCED: [&str; 2] = ["request_percentage", "controller_mutation_rate"];
/// How a filter matches a name.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;
/// Characters of an unknown name that an error repeats.
const SHOWN_MAX: usize = 64;

/// The name that a filter asks for, by type. `None`: any name, or the default.
type Filter<'a> = BTreeMap<&'a str, Option<Name>>;

pub(super) async fn describe(
    broker: &Broker,
    request: &DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let quotas = broker.access().quotas().await.map_err(|error| errors::of_cluster(&error));
    match quotas.and_then(|quotas| selected(&quotas, request)) {
        Ok(entries) => DescribeClientQuotasResponse { entries: Some(entries), ..Default::default() },
        Err(refused) => errors::refusal!(DescribeClientQuotasResponse, refused),
    }
}

fn selected(
    quotas: &[(Entity, Rates)],
    request: &DescribeClientQuotasRequest,
) -> Result<Vec<QuotaEntry>, Refusal> {
    let filter = filter(request)?;
    let is_selected = |entity: &Entity| {
        parts(entity).into_iter().all(|(kind, name)| match (filter.get(kind), name) {
            (Some(Some(wanted)), name) => name == Some(wanted),
            (Some(None), name) => name.is_some(),
            (None, name) => !request.strict || name.is_none(),
        })
    };
    let found = quotas.iter().filter(|(entity, _)| !filter.contains_key(IP) && is_selected(entity));
    Ok(found.map(|(entity, rates)| entry(entity, *rates)).collect())
}

fn filter(request: &DescribeClientQuotasRequest) -> Result<Filter<'_>, Refusal> {
    let mut filter = Filter::new();
    for component in &request.components {
        let kind = component.entity_type.as_str();
        if ![USER, CLIENT_ID, IP].contains(&kind) {
            return Err(unknown_type(kind));
        }

        let wanted = match (component.match_type, &component._match) {
            (EXACT, Some(name)) => Some(Name::Named(name.clone())),
            (DEFAULT, None) => Some(Name::Default),
            (ANY, None) => None,
            _ => return Err(refused("a filter must ask for one name, for the default, or for any name")),
        };

        if filter.insert(kind, wanted).is_some() {
            return Err(refused(&format!("the filter has the entity type `{kind}` twice")));
        }
    }
    Ok(filter)
}

const fn parts(entity: &Entity) -> [(&'static str, Option<&Name>); 2] {
    [(USER, entity.user.as_ref()), (CLIENT_ID, entity.client_id.as_ref())]
}

#[expect(
    clippy::as_conversions,
    reason = "Kafka's rates are floating-point numbers; the nearest one is meant"
)]
fn entry(entity: &Entity, rates: Rates) -> QuotaEntry {
    let part = |(kind, name): (&str, Option<&Name>)| {
        let entity_name = match name? {
            Name::Default => None,
            Name::Named(name) => Some(name.clone()),
        };
        Some(QuotaEntity { entity_type: kind.to_owned(), entity_name })
    };
    let value = |direction: Direction| {
        let value = FloatBits((rates.of(direction)? as f64).to_bits());
        Some(QuotaValue { key: direction.key().to_owned(), value })
    };
    QuotaEntry {
        entity: parts(entity).into_iter().filter_map(part).collect(),
        values: Direction::ALL.into_iter().filter_map(value).collect(),
    }
}

pub(super) async fn alter(broker: &Broker, request: AlterClientQuotasRequest) -> AlterClientQuotasResponse {
    let dry_run = request.validate_only;
    let mut begun = Changes::begin(broker, Operation::AlterConfigs);
    let mut entries = Vec::with_capacity(request.entries.len());
    for alteration in request.entries {
        let result = match (&mut begun, change(&alteration)) {
            (Ok(changes), Ok(change)) => {
                changes.make(AccessRequest::ChangeQuota { change: Box::new(change), dry_run }).await
            }
            (Err(refused), _) => Err(refused.clone()),
            (Ok(_), Err(refused)) => Err(refused),
        };
        let (error_code, error_message) = errors::fields(result);
        entries.push(QuotaAlterationResult { error_code, error_message, entity: alteration.entity });
    }
    AlterClientQuotasResponse { entries, ..Default::default() }
}

/// Translates the changes of one entity. The broker checks the names, and the range of the rates.
fn change(alteration: &QuotaAlteration) -> Result<QuotaChange, Refusal> {
    let mut change = QuotaChange::set(Entity::default(), Rates::default());
    for QuotaEntity { entity_type, entity_name } in &alteration.entity {
        let part = match entity_type.as_str() {
            USER => &mut change.entity.user,
            CLIENT_ID => &mut change.entity.client_id,
            other => return Err(unknown_type(other)),
        };
        if part.replace(entity_name.clone().map_or(Name::Default, Name::Named)).is_some() {
            return Err(refused(&format!("the entity has the type `{entity_type}` twice")));
        }
    }

    for QuotaOperation { key, value, remove } in &alteration.ops {
        let rate = match Direction::ALL.into_iter().find(|direction| direction.key() == key.as_str()) {
            Some(Direction::Produce) => &mut change.produce,
            Some(Direction::Consume) => &mut change.consume,
            None if *remove && UNENFORCED.contains(&key.as_str()) => continue,
            None => {
                let [produce, consume] = Direction::ALL.map(Direction::key);
                return Err(refused(&format!(
                    "there is no quota `{}`: use {produce} or {consume}",
                    shown(key)
                )));
            }
        };
        if *rate != RateChange::Keep {
            return Err(refused(&format!("it changes `{key}` of one entity twice")));
        }
        *rate = if *remove { RateChange::Remove } else { RateChange::Set(whole(key, *value)?) };
    }
    Ok(change)
}

#[expect(clippy::as_conversions, reason = "the number is whole, and within the range of the type")]
fn whole(key: &str, value: FloatBits) -> Result<u64, Refusal> {
    let value = f64::from_bits(value.0);
    if value.fract() == 0.0 && (1.0..=RATE_MAX as f64).contains(&value) {
        // The nearest floating-point number is above the limit.
        return Ok((value as u64).min(RATE_MAX));
    }
    Err(refused(&format!("`{key}` is {value:?}: use a whole number from 1 to {RATE_MAX}")))
}

fn shown(name: &str) -> String {
    name.chars().take(SHOWN_MAX).collect()
}

fn unknown_type(kind: &str) -> Refusal {
    refused(&format!("there are no quotas for the entity type `{}`: use {USER} or {CLIENT_ID}", shown(kind)))
}

fn refused(problem: &str) -> Refusal {
    (ErrorCode::INVALID_REQUEST, format!("E2234 the request about quotas was refused, because {problem}"))
}
