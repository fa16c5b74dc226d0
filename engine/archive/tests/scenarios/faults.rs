//! Every fault of the object store at every operation: what callers notice, and that nothing is lost.
//!
//! 1. A workload runs once, and the test notes every operation on the store.
//! 2. The workload runs again for each of them and each fault, which occurs once.
//! 3. Whatever was read is what was stored. After the fault, the same calls succeed, and the archive is
//!    complete.
//!
//! docs/testing/faults.md has the results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tidelog_archive::{Archive, ArchiveError, MemoryObjects, ObjectError, ObjectFuture, ObjectInfo, Objects};
use tidelog_engine::replica::EntryId;
use tidelog_wire::ids::{GroupId, RaftIndex, Term};

use crate::world::{ARCHIVE, LOG, Node, SMALL, downloaded, now};

const GROUP: GroupId = GroupId(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Refused,
    Unanswered,
    Lost,
    Changed,
    Truncated,
    Missing,
}

impl Fault {
    const fn text(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Unanswered => "done, but the answer is lost",
            Self::Lost => "not done, but reported as done",
            Self::Changed => "one bit is wrong",
            Self::Truncated => "the last byte is missing",
            Self::Missing => "an object is missing",
        }
    }
}

/// Object and operation.
type Site = (&'static str, &'static str);

/// A store with one fault.
#[derive(Debug)]
struct FaultyStore {
    objects: MemoryObjects,
    /// The operation that fails, by number.
    fails: Option<(usize, Fault)>,
    done: Mutex<Vec<Site>>,
}

fn refused() -> ObjectError {
    ObjectError::Unavailable { object: "one".to_owned(), said: "injected".to_owned() }
}

fn changed(content: &Bytes) -> Bytes {
    let mut content = content.to_vec();
    let middle = content.len() / 2;
    content[middle] ^= 4;
    content.into()
}

fn truncated(content: &Bytes) -> Bytes {
    content.slice(..content.len() - 1)
}

impl FaultyStore {
    /// Notes the operation, and returns its fault.
    fn fault(&self, name: &str, operation: &'static str) -> Option<Fault> {
        let object = match name {
            _ if operation == "list" => "folder",
            _ if name.starts_with("clusters/") => "marker of the cluster",
            _ if name.contains("/pieces/") => "piece of a segment",
            _ if name.contains("/groups/") => "checkpoint",
            _ => "manifest",
        };

        let mut done = self.done.lock().unwrap();
        done.push((object, operation));
        self.fails.filter(|(number, _)| number + 1 == done.len()).map(|(_, fault)| fault)
    }
}

impl Objects for FaultyStore {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        Box::pin(async move {
            match self.fault(name, "put") {
                None => self.objects.put(name, content).await,
                Some(Fault::Unanswered) => self.objects.put(name, content).await.and(Err(refused())),
                Some(Fault::Lost) => Ok(()),
                Some(Fault::Changed) => self.objects.put(name, changed(&content)).await,
                Some(Fault::Truncated) => self.objects.put(name, truncated(&content)).await,
                Some(Fault::Refused | Fault::Missing) => Err(refused()),
            }
        })
    }

    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> ObjectFuture<'a, Bytes> {
        Box::pin(async move {
            let fault = self.fault(name, "get");
            let found = self.objects.get(name, bytes_max).await;
            match fault {
                None => found,
                Some(Fault::Changed) => found.as_ref().map(changed).map_err(Clone::clone),
                Some(Fault::Truncated) => found.as_ref().map(truncated).map_err(Clone::clone),
                Some(Fault::Missing) => Err(ObjectError::Missing { object: name.to_owned() }),
                Some(Fault::Refused | Fault::Unanswered | Fault::Lost) => Err(refused()),
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        Box::pin(async move {
            let fault = self.fault(prefix, "list");
            let mut found = self.objects.list(prefix).await?;
            match fault {
                None => Ok(found),
                Some(Fault::Missing) => {
                    found.pop();
                    Ok(found)
                }
                Some(_) => Err(refused()),
            }
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        Box::pin(async move {
            match self.fault(name, "delete") {
                None => self.objects.delete(name).await,
                Some(Fault::Unanswered) => self.objects.delete(name).await.and(Err(refused())),
                Some(Fault::Lost) => Ok(()),
                Some(_) => Err(refused()),
            }
        })
    }
}

fn faults_of(operation: &str) -> &'static [Fault] {
    match operation {
        "put" => &[Fault::Refused, Fault::Unanswered, Fault::Lost, Fault::Changed, Fault::Truncated],
        "get" => &[Fault::Refused, Fault::Changed, Fault::Truncated, Fault::Missing],
        "list" => &[Fault::Refused, Fault::Missing],
        _ => &[Fault::Refused, Fault::Unanswered, Fault::Lost],
    }
}

/// Uses the archive like a node and a restore. Returns which calls failed.
fn work(archive: &Archive, node: &Node) -> BTreeSet<&'static str> {
    let mut failed = BTreeSet::new();
    let mut note = |call, error: Option<ArchiveError>| failed.extend(error.map(|_| call));
    note("the start fails", now(archive.check()).err());

    let sealed = node.sealed();
    for file in &sealed {
        note("the upload fails", now(node.upload(archive, file)).err());
    }

    for index in 1..6 {
        let at = EntryId { term: Term(1), index: RaftIndex(index) };
        note(
            "the checkpoint is not stored",
            now(archive.store_checkpoint(None, GROUP, at, checkpoint(index))).err(),
        );
    }

    match now(archive.newest_checkpoint(GROUP)).map(|found| found.whole) {
        Ok(Some((at, bytes))) => {
            assert_eq!(bytes, checkpoint(at.index.get()));
            if at.index != RaftIndex(5) {
                failed.insert("the restore uses an older checkpoint");
            }
        }
        Ok(None) => drop(failed.insert("the restore finds no checkpoint")),
        Err(_) => drop(failed.insert("the restore fails")),
    }

    match now(archive.segments(LOG)) {
        Ok(segments) => {
            if segments.len() < sealed.len() {
                failed.insert("the restore lacks a segment");
            }
            for segment in segments {
                let file = sealed.iter().find(|file| file.base == segment.base).unwrap();
                match downloaded(archive, &segment) {
                    Ok(bytes) => assert_eq!(bytes, node.bytes(file)),
                    Err(_) => drop(failed.insert("the restore fails")),
                }
            }
        }
        Err(_) => drop(failed.insert("the restore fails")),
    }

    if now(archive.remove(&(&sealed[0]).into())).is_err() {
        failed.insert("the removal fails");
    }
    failed
}

fn checkpoint(index: u64) -> Bytes {
    format!("the state after entry {index}").into()
}

/// Runs the workload with a fault. Then runs it again without one.
fn strike(node: &Node, fails: Option<(usize, Fault)>) -> (BTreeSet<&'static str>, Vec<Site>) {
    let objects = MemoryObjects::new();
    let store = Arc::new(FaultyStore { objects: objects.clone(), fails, done: Mutex::default() });
    let failed = work(&Archive::new(store.clone(), ARCHIVE), node);
    let healthy = Archive::new(Arc::new(objects), ARCHIVE);
    assert_eq!(work(&healthy, node), BTreeSet::new(), "{fails:?}: the archive did not recover");
    let left = now(healthy.segments(LOG)).unwrap();
    assert_eq!(left.len() + 1, node.sealed().len(), "{fails:?}");
    let done = store.done.lock().unwrap().clone();
    (failed, done)
}

/// The table of the document, between its markers.
fn documented() -> &'static str {
    let all = include_str!("../../../../docs/testing/faults.md");
    let from = all.split_once("<!-- table: archive -->").map_or("", |(_, from)| from);
    from.split_once("<!-- end of table -->").map_or("", |(table, _)| table).trim()
}

#[test]
fn no_fault_of_the_store_loses_or_changes_anything() {
    let node = Node::new(SMALL);
    let (failed, sites) = strike(&node, None);
    assert_eq!(failed, BTreeSet::new(), "without a fault");

    let mut results: BTreeMap<(Site, Fault), BTreeSet<&str>> = BTreeMap::new();
    for (number, site) in sites.iter().enumerate() {
        for fault in faults_of(site.1) {
            results.entry((*site, *fault)).or_default().extend(strike(&node, Some((number, *fault))).0);
        }
    }

    let mut rows: BTreeMap<(Site, String), Vec<&str>> = BTreeMap::new();
    for ((site, fault), failed) in results {
        let result = if failed.is_empty() {
            "no error".to_owned()
        } else {
            failed.into_iter().collect::<Vec<_>>().join("; ")
        };
        rows.entry((site, result)).or_default().push(fault.text());
    }

    let mut shown = "| object | operation | fault | result for callers |\n|---|---|---|---|".to_owned();
    for (((object, operation), result), faults) in rows {
        shown += &format!("\n| {object} | {operation} | {} | {result} |", faults.join(", "));
    }

    assert!(
        documented() == shown,
        "docs/testing/faults.md differs from the results; put this between its markers:\n\n{shown}"
    );
}
