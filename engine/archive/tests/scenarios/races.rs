//! Several processes change the archive at the same time.
//!
//! A seeded scheduler decides after each operation on the store which process continues.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use tidelog_archive::{Archive, ArchiveError, ArchivedSegment, MemoryObjects};
use tidelog_testkit::sized;

use crate::store::TestStore;
use crate::world::{ARCHIVE, LARGE, LOG, Load, Node, SMALL, downloaded, now};

pub(crate) type Task<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Runs all tasks in an order that the seed determines.
pub(crate) fn interleaved<T>(mut seed: u64, tasks: Vec<Task<'_, T>>) -> Vec<T> {
    let mut tasks: Vec<_> = tasks.into_iter().map(|task| (Some(task), None)).collect();
    while tasks.iter().any(|(task, _)| task.is_some()) {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let chosen = usize::try_from(seed >> 33).unwrap() % tasks.len();
        let (task, output) = &mut tasks[chosen];
        let Some(running) = task else { continue };
        if let Poll::Ready(done) = running.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            *task = None;
            *output = Some(done);
        }
    }
    tasks.into_iter().filter_map(|(_, output)| output).collect()
}

fn access(objects: &MemoryObjects) -> Archive {
    Archive::new(Arc::new(TestStore::yielding(objects)), ARCHIVE)
}

/// An old leader does not know yet that it was replaced, and uploads the same segment as the new one.
#[test]
fn two_leaders_upload_the_same_segment_at_once() {
    let race = |load: Load, seeds: u64| {
        let nodes = [Node::new(load), Node::new(load)];
        let file = nodes[0].sealed()[0];
        for seed in 0..seeds {
            let objects = MemoryObjects::new();
            let archives = [access(&objects), access(&objects)];
            let mut tasks: Vec<Task<'_, Result<ArchivedSegment, ArchiveError>>> = Vec::new();
            for (node, archive) in nodes.iter().zip(&archives) {
                tasks.push(Box::pin(node.upload(archive, &file)));
            }

            for uploaded in interleaved(seed, tasks) {
                let archive = Archive::new(Arc::new(objects.clone()), ARCHIVE);
                assert_eq!(downloaded(&archive, &uploaded.unwrap()).unwrap(), nodes[0].bytes(&file));
            }
        }
    };
    race(SMALL, sized(50, 500));
    race(LARGE, sized(2, 10));
}

/// Retention removes a segment while an old leader still uploads it. Afterwards the segment is either
/// complete or gone, never a manifest without its pieces.
#[test]
fn a_removal_during_an_upload_leaves_no_incomplete_segment() {
    let node = Node::new(SMALL);
    let file = node.sealed()[0];
    let segment = ArchivedSegment::from(&file);
    let mut complete = 0;
    let mut gone = 0;
    let seeds = sized(300, 3_000);

    for seed in 0..seeds {
        let objects = MemoryObjects::new();
        let plain = Archive::new(Arc::new(objects.clone()), ARCHIVE);
        if seed % 2 == 0 {
            now(node.upload(&plain, &file)).unwrap();
        }

        let uploader = access(&objects);
        let remover = access(&objects);
        let tasks: Vec<Task<'_, Result<(), ArchiveError>>> = vec![
            Box::pin(async {
                match node.upload(&uploader, &file).await {
                    Err(ArchiveError::Removed { .. } | ArchiveError::Object(_)) | Ok(_) => Ok(()),
                    Err(error) => Err(error),
                }
            }),
            Box::pin(remover.remove(&segment)),
        ];

        interleaved(seed, tasks).into_iter().for_each(|done| done.unwrap());
        match now(plain.segments(LOG)).unwrap().as_slice() {
            [] => gone += 1,
            _ => {
                complete += 1;
                assert_eq!(downloaded(&plain, &segment).unwrap(), node.bytes(&file), "seed {seed}");
            }
        }
    }
    assert!(complete > seeds / 30 && gone > seeds / 30, "{complete} complete, {gone} gone");
}
