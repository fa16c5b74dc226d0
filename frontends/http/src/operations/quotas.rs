//! Quotas. Their list needs a login too, because it names users.

use tidelog_messages::protocol::{AccessRequest, Request};
use tidelog_messages::quotas::{Entity, QuotaChange, Rates};

use crate::caller::HttpCaller;
use crate::problem::Problem;

/// All quotas, ascending by entity.
pub(crate) async fn quotas(caller: &HttpCaller) -> Result<Vec<(Entity, Rates)>, Problem> {
    Ok(caller.acting()?.access().quotas().await?)
}

/// The rates of one entity. Fails if it has none.
pub(crate) async fn quota(caller: &HttpCaller, entity: &Entity) -> Result<Rates, Problem> {
    let found = quotas(caller).await?.into_iter().find(|(known, _)| known == entity);
    found.map(|(_, rates)| rates).ok_or_else(|| Problem::missing("such quota"))
}

/// Replaces both rates of an entity. One of them must be set.
pub(crate) async fn set_quota(caller: &HttpCaller, entity: Entity, rates: Rates) -> Result<(), Problem> {
    if rates.is_empty() {
        return Err(Problem::malformed("a quota needs at least one rate"));
    }
    replace(caller, entity, rates).await
}

/// Removes both rates of an entity. Fails if it has none.
pub(crate) async fn remove_quota(caller: &HttpCaller, entity: Entity) -> Result<(), Problem> {
    quota(caller, &entity).await?;
    replace(caller, entity, Rates::default()).await
}

async fn replace(caller: &HttpCaller, entity: Entity, rates: Rates) -> Result<(), Problem> {
    let change = Box::new(QuotaChange::replace(entity, rates));
    let request = Request::Access(AccessRequest::ChangeQuota { change, dry_run: false });
    super::change(&*caller.acting()?, request).await
}
