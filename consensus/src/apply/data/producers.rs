//! The producer table of a log, as apply shares it with readers on other threads.

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use tidelog_engine::replica::ProducerTable;

/// The producers of one log. Clones share them. Only apply changes them.
#[derive(Clone, Debug)]
pub(in crate::apply) struct SharedProducers(Arc<RwLock<ProducerTable>>);

impl SharedProducers {
    pub(super) fn new(table: ProducerTable) -> Self {
        Self(Arc::new(RwLock::new(table)))
    }

    pub(in crate::apply) fn read(&self) -> RwLockReadGuard<'_, ProducerTable> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, ProducerTable> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}
