//! The start of a node, step by step.
//!
//! 1. Check master keys, data directory, certificates and addresses, without any change to its logs.
//! 2. Start the front-ends that serve during the recovery, so that operators can watch it.
//! 3. Recover and join the cluster.
//! 4. Start the other front-ends.
//! 5. Write `addresses.json`. Its existence tells other programs that the node accepts clients.
//!
//! Each step that uses files runs through `blocking`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use jiff::Timestamp;
use tidelog_archive::{RANGE_BYTES_MIN, remote};
use tidelog_broker::{Broker, BrokerError, MemoryLimit};
use tidelog_consensus::raft_log::open_engine_log;
use tidelog_engine::directory::lock::{self, LockError};
use tidelog_engine::encryption::MasterKeys;
use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_node::Node;
use tidelog_node::keys::Encryption;
use tidelog_node::metrics::NodeMetrics;
use tidelog_node::runtime::{
    self, ArchiveConfig, BackupSchedule, FatalHook, NodeConfig, NodeHandle, Start, SystemClock, TokioExecutor,
};
use tidelog_operations::AdminClient;
use tidelog_operations::backup::schedule;
use tidelog_tls::{Credentials, HostCredentials};
use tidelog_wire::ids::{BootEpoch, Incarnation, NodeId, TimestampMs};
use tokio::task::JoinSet;

use super::capacity::Capacity;
use super::credentials::{self, PemPaths};
use super::error::ServerError;
use super::handle::Phase;
use super::host_certificates::{self, HostFiles};
use super::master_keys::Loader;
use super::ports::{self, Addresses};
use super::profile::ProfileWriter;
use super::renewal::{RenewableCertificate, Renewal};
use super::run::{FrontEnds, Plan, ServingNode, Signals};
use super::services::Services;
use super::sources::SourceFiles;
use super::{access, blocking, directory, limits, notices};
use crate::Host;
use crate::config::{Configuration, Settings, StartMode};
use crate::front_end::{BoundFrontEnd, catching};
use crate::session::{Clients, RequestMemory};

/// Time between two looks for segments that the archive does not have.
const ARCHIVE_PAUSE: Duration = Duration::from_secs(5);
/// Longest wait until a stopped node has released its data directory.
const RELEASED_WITHIN: Duration = Duration::from_secs(15);

/// Everything that is prepared before consensus starts.
struct PreparedStart {
    storage: Arc<dyn Storage>,
    start: Start,
    master_keys: MasterKeys,
    credentials: Credentials,
    /// Their files.
    paths: PemPaths,
    /// The files for clients, if the node creates its own certificates.
    client: Option<PemPaths>,
    /// The certificate for Kafka clients, if there is one.
    host_credentials: Option<HostCredentials>,
    /// The certificate for admin HTTP, if there is one.
    admin_credentials: Option<HostCredentials>,
}

/// Checks data directory and certificates. Creates the certificates if none are configured.
fn prepare(
    configuration: &Configuration,
    mode: StartMode,
    master_keys: MasterKeys,
) -> Result<PreparedStart, ServerError> {
    let settings = &configuration.settings;
    let node = NodeId(settings.node);
    let data_dir = &settings.data_dir;
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let owner = directory::owner(storage.as_ref(), data_dir)?;
    tidelog_node::downgrade::check(storage.as_ref(), data_dir, limits::apply_version_max(settings))?;

    let start = directory::decide(configuration, mode, owner)?;
    tidelog_engine::directory::raft_volume::check(storage.as_ref(), data_dir, settings.raft_dir.as_deref())?;
    let (paths, client) = match credentials::given(settings) {
        Some(paths) => (paths, None),
        None => {
            if owner.is_none_or(|owner| owner.boot_epoch == BootEpoch::ZERO) {
                let cluster = match owner {
                    Some(owner) => owner.cluster,
                    None => directory::format(&storage, data_dir, node)?,
                };
                credentials::make_own(storage.as_ref(), data_dir, node, cluster)?;
            }
            (credentials::own_node(data_dir, node), Some(credentials::own_client(data_dir)))
        }
    };

    let credentials = credentials::load(storage.as_ref(), &paths, node)?;
    let host_files = HostFiles::given(settings);
    let host_credentials = host_files.map(|files| files.load(storage.as_ref())).transpose()?;
    let admin_credentials =
        HostFiles::of_admin(settings).map(|files| files.load(storage.as_ref())).transpose()?;
    Ok(PreparedStart {
        storage,
        start,
        master_keys,
        credentials,
        paths,
        client,
        host_credentials,
        admin_credentials,
    })
}

/// Starts the node. `again` is set for a restart within this process.
///
/// After an error, no node runs. The second result is the error of a step after the recovery: the caller must then stop
/// the node.
pub(super) async fn start(
    plan: &Plan,
    signals: &Signals,
    again: Option<Start>,
    fatal: FatalHook,
) -> Result<(ServingNode, Result<(), ServerError>), ServerError> {
    let Plan { configuration, capacity, .. } = plan;
    let settings = &configuration.settings;
    let own = Arc::clone(configuration);
    let mode = plan.mode;
    let (keys, mut prepared) = blocking(move || {
        let keys = Loader::new(&own.settings)?;
        let prepared = prepare(&own, mode, keys.load()?)?;
        access::warn_of_others(&own.settings, &prepared.paths.key);
        Ok((keys, prepared))
    })
    .await?;

    let wanted = configuration.endpoints();
    let (addresses, bound) = match again {
        Some(start) => {
            prepared.start = start;
            // After a timeout, the start reports the process that holds the directory.
            drop(released(&settings.data_dir).await);
            ports::claim_again(&wanted, &plan.front_ends).await?
        }
        None => ports::claim(&wanted, &plan.front_ends)?,
    };

    let metrics = Arc::new(NodeMetrics::default());
    let broker = new_broker(settings, capacity, Arc::clone(&metrics));
    let own = Arc::clone(configuration);
    let served = Arc::clone(&broker);
    let ((services, oidc), archive) =
        blocking(move || Ok((Services::attach(&own, &served)?, archive(&own.settings)?))).await?;
    broker.access().attach_credentials(prepared.credentials.clone(), prepared.host_credentials.clone());
    if let Some(credentials) = &prepared.admin_credentials {
        broker.access().attach_admin_certificate(credentials.clone());
    }

    let mut front_ends = FrontEnds::default();
    let requests = RequestMemory::new(&broker, capacity.request_bytes);
    let clients = |name, connections, answer_bytes| {
        Clients::new(
            &broker,
            name,
            limits::of_connections(settings, connections, answer_bytes),
            requests.clone(),
        )
    };

    let host = Host {
        clients: clients("embedded", 1, capacity.page_bytes),
        configuration: Arc::clone(configuration),
        capacity: *capacity,
        addresses,
        credentials: prepared.credentials.clone(),
        kafka_credentials: prepared.host_credentials.clone(),
        admin_credentials: prepared.admin_credentials.clone(),
        sign_on: services.sign_on.clone(),
        archive_url: services.archive_url.clone(),
        stop: front_ends.stop.clone(),
    };

    let serve = |front_ends: &mut FrontEnds,
                 BoundFrontEnd { name, connections_max, answer_bytes_max, serve, .. }| {
        let host = Host {
            clients: clients(name, connections_max(capacity), answer_bytes_max(capacity)),
            ..host.clone()
        };
        let task = catching(name, || serve(host))?;
        front_ends.spawn(name, task.map_err(|source| ServerError::FrontEnd { front_end: name, source })?);
        Ok::<_, ServerError>(())
    };
    let (early, late): (Vec<_>, Vec<_>) = bound.into_iter().partition(|bound| bound.serves_during_recovery);
    early.into_iter().try_for_each(|bound| serve(&mut front_ends, bound))?;

    let config =
        node_config(configuration, capacity.memory, &prepared, &host.addresses, archive, metrics, fatal)?;
    signals.enter(Phase::Recovering(Arc::downgrade(&broker)));

    let backup_seed = random_u64()?;
    let handle = Node::start(config).await?;
    for note in handle.recovery_notes() {
        tracing::info!("recovery: {note}");
    }

    broker.attach(handle.clone());
    broker.start_audit_log(settings.audit_create);
    services.follow_cluster(&broker, oidc);
    broker.monitoring().start_sampling(tidelog_wire::lengths::narrow(settings.metrics_names_max));
    tokio::spawn(keys.run(Arc::clone(&broker), signals.reloads.clone()).boxed());
    spawn_tasks(&broker, &handle, configuration);
    tokio::spawn(take_scheduled_backups(Arc::clone(&broker), handle.clone(), backup_seed).boxed());

    let mut serving = ServingNode {
        broker: Arc::clone(&broker),
        handle,
        front_ends,
        session: None,
        tasks: JoinSet::new(),
        #[cfg(feature = "otlp")]
        traces: None,
    };

    let served = late.into_iter().try_for_each(|bound| serve(&mut serving.front_ends, bound));
    // A front-end may have ended during the recovery.
    let served = served.and_then(|()| serving.front_ends.check());
    let opened = match served {
        Ok(()) => open(&mut serving, &host, prepared, signals).await,
        Err(error) => Err(error),
    };
    Ok((serving, opened))
}

/// The last steps: tells the program and other processes that the node accepts clients.
async fn open(
    serving: &mut ServingNode,
    host: &Host,
    prepared: PreparedStart,
    signals: &Signals,
) -> Result<(), ServerError> {
    let Host { configuration, addresses, clients, .. } = host;
    #[cfg(feature = "otlp")]
    {
        serving.traces = super::traces::Traces::start(&serving.broker, &configuration.settings)?;
    }

    let unexpected = |error| BrokerError::Unexpected { outcome: format!("{error}") }.to_string();
    let session =
        Arc::new(clients.open_own().map_err(|error| ServerError::Failed { reason: unexpected(error) })?);
    let own = Arc::clone(configuration);
    let handle = serving.handle.clone();
    let endpoints = addresses.clone();
    let prepared =
        blocking(move || announce(&own, &handle, &endpoints, &prepared).map(|()| prepared)).await?;
    let renewal = renewal(configuration, prepared, addresses, &serving.broker);

    serving.tasks.spawn(renewal.run(signals.reloads.clone()).boxed());
    signals.enter(Phase::Running {
        broker: Arc::downgrade(&serving.broker),
        session: Arc::downgrade(&session),
        addresses: addresses.clone(),
    });
    serving.session = Some(session);
    Ok(())
}

fn new_broker(settings: &Settings, capacity: &Capacity, metrics: Arc<NodeMetrics>) -> Arc<Broker> {
    let limits = limits::of_requests(settings, capacity.memory);
    let admins = settings.access_admins.clone();
    let broker =
        Broker::new(NodeId(settings.node), limits, admins, metrics, tidelog_broker::Effects::system());
    capacity.publish(broker.counts());
    Arc::new(broker)
}

/// Starts the tasks that end by themselves when the node stops.
fn spawn_tasks(broker: &Arc<Broker>, handle: &NodeHandle, configuration: &Configuration) {
    let sources = Arc::new(SourceFiles::new(configuration.mirror_sources()));
    drop(tidelog_mirror::start(Arc::clone(broker), handle.clone(), sources));
    let watching = Arc::clone(broker);
    let naming = Arc::clone(broker);
    tokio::spawn(async move { watching.monitoring().watch_health().await }.boxed());
    if let Some(name) = configuration.settings.cluster_name.clone() {
        tokio::spawn(async move { drop(naming.cluster().give_first_name(name).await) }.boxed());
    }
}

/// Ends when the node stops.
async fn take_scheduled_backups(broker: Arc<Broker>, handle: NodeHandle, seed: u64) {
    let effects = broker.effects().clone();
    let client = AdminClient::new(broker, effects.executor, effects.clock);
    let date = |time: TimestampMs| {
        let time = Timestamp::from_millisecond(time.get()).unwrap_or(Timestamp::MAX);
        time.strftime("%Y%m%d-%H%M").to_string()
    };
    let mut stopping = handle.watch_stopping();
    tokio::select! {
        biased;
        _ = stopping.wait_for(|stopping| *stopping) => {}
        () = schedule::run(client, handle, date, seed) => {}
    }
}

fn renewal(
    configuration: &Configuration,
    prepared: PreparedStart,
    endpoints: &Addresses,
    broker: &Arc<Broker>,
) -> Renewal {
    let PreparedStart { storage, credentials, paths, host_credentials, admin_credentials, .. } = prepared;
    let settings = &configuration.settings;
    let mut renewed = vec![RenewableCertificate::Node { paths, node: NodeId(settings.node), credentials }];
    if let Some((files, credentials)) = HostFiles::given(settings).zip(host_credentials) {
        renewed.push(RenewableCertificate::Host {
            files,
            credentials,
            hosts: host_certificates::hosts(configuration, endpoints),
        });
    }

    if let Some((files, credentials)) = HostFiles::of_admin(settings).zip(admin_credentials)
        && let Some(admin) = endpoints.admin
    {
        let host = configuration.advertised_admin(admin).host();
        renewed.push(RenewableCertificate::Admin { files, credentials, host });
    }
    Renewal { storage, renewed, broker: Arc::clone(broker) }
}

/// Waits until the stopped node has released the data directory. A read or a transfer may use it a
/// little longer.
pub(super) async fn released(data_dir: &Path) -> Result<(), ServerError> {
    let deadline = tokio::time::Instant::now() + RELEASED_WITHIN;
    let is_held = |path: PathBuf| {
        blocking(move || Ok(matches!(lock::take(&OsStorage, &path), Err(LockError::Held { .. }))))
    };
    while is_held(data_dir.to_owned()).await? {
        if tokio::time::Instant::now() >= deadline {
            return Err(ServerError::StillInUse {
                path: data_dir.to_owned(),
                seconds: RELEASED_WITHIN.as_secs(),
            });
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// The address of HTTP in the catalogue. It is empty without that front-end.
fn registered_admin(configuration: &Configuration, addresses: &Addresses) -> String {
    addresses.admin.map(|address| configuration.registered_admin(address)).unwrap_or_default()
}

/// Announces the running node and its addresses, in the log and in files.
fn announce(
    configuration: &Configuration,
    handle: &NodeHandle,
    endpoints: &Addresses,
    PreparedStart { storage, client, .. }: &PreparedStart,
) -> Result<(), ServerError> {
    let identity = handle.identity();
    let data_dir = &configuration.settings.data_dir;
    let admin = registered_admin(configuration, endpoints);
    let native = endpoints.native.map(|address| address.to_string()).unwrap_or_default();
    let begin = |client| {
        ProfileWriter::begin(Arc::clone(storage), data_dir, client, handle, native.clone(), admin.clone())
    };
    let profile = client.as_ref().map(begin).transpose()?;
    let addresses = notices::write_addresses(storage.as_ref(), configuration, endpoints)?;

    tracing::info!(
        node = %identity.node,
        cluster = %identity.cluster,
        boot_epoch = %identity.boot_epoch,
        %native,
        kafka = %endpoints.kafka,
        peers = %endpoints.peers,
        %admin,
        data_dir = %data_dir.display(),
        addresses = %addresses.display(),
        client_profile = %profile.as_ref().map(|profile| profile.path().display().to_string()).unwrap_or_default(),
        version = env!("CARGO_PKG_VERSION"),
        "tidelogd runs"
    );
    if let Some(profile) = profile {
        tokio::spawn(profile.keep(handle.watch_catalogue()).boxed());
    }
    Ok(())
}

fn node_config(
    configuration: &Configuration,
    memory: MemoryLimit,
    prepared: &PreparedStart,
    endpoints: &Addresses,
    archive: Option<ArchiveConfig>,
    metrics: Arc<NodeMetrics>,
    fatal: FatalHook,
) -> Result<NodeConfig, ServerError> {
    let settings = &configuration.settings;
    let node = NodeId(settings.node);
    let advertised = |address| configuration.advertised(address).to_string();
    Ok(NodeConfig {
        data_dir: settings.data_dir.clone(),
        raft_dir: settings.raft_dir.clone(),
        storage: Arc::clone(&prepared.storage),
        cluster: prepared.credentials.cluster(),
        node,
        start: prepared.start.clone(),
        listen: endpoints.peers,
        peers: settings
            .peers
            .iter()
            .filter(|(other, _)| **other != node)
            .map(|(other, at)| (*other, at.clone()))
            .collect(),
        // A cluster of one opens this port, too, so that other nodes can join.
        credentials: Some(prepared.credentials.clone()),
        incarnation: Incarnation(super::random()?),
        data_groups: u32::try_from(settings.data_groups).unwrap_or(u32::MAX),
        addresses: runtime::Addresses {
            native: endpoints.native.map(advertised).unwrap_or_default(),
            kafka: (!endpoints.kafka.is_empty())
                .then(|| configuration.advertised_kafka(&endpoints.kafka).to_string()),
            admin: registered_admin(configuration, endpoints),
            peer: advertised(endpoints.peers),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            zone: settings.zone.clone(),
            zones: settings.zones.clone(),
        },
        tuning: limits::tuning(settings, memory),
        session: random_u64()?,
        seed: random_u64()?,
        clock: Arc::new(SystemClock::default()),
        executor: Arc::new(TokioExecutor::current()),
        open_raft_log: open_engine_log,
        observer: None,
        connector: None,
        metrics,
        archive,
        encryption: Encryption {
            master_keys: prepared.master_keys.clone(),
            required: settings.encryption_required,
            ..Encryption::default()
        },
        fatal,
    })
}

pub(super) fn archive(settings: &Settings) -> Result<Option<ArchiveConfig>, ServerError> {
    let Some(url) = &settings.archive_url else { return Ok(None) };
    Ok(Some(ArchiveConfig {
        url: url.clone(),
        objects: remote::open_for_node(url, &settings.data_dir)?,
        segment_age: Duration::from_secs(settings.archive_segment_minutes.saturating_mul(60)),
        bytes_per_second: settings.archive_bandwidth,
        pause: ARCHIVE_PAUSE,
        cache_bytes: settings.archive_cache,
        range_bytes_min: RANGE_BYTES_MIN,
        drill_every: Some(Duration::from_secs(settings.archive_drill_hours.saturating_mul(3600)))
            .filter(|every| !every.is_zero()),
        when_disk_full: settings.archive_when_disk_full,
        backup_schedule: backup_schedule(settings),
    }))
}

fn backup_schedule(settings: &Settings) -> Option<BackupSchedule> {
    let hours = |hours: u64| Duration::from_secs(hours.saturating_mul(3600));
    let keep = hours(settings.archive_backup_keep_days.saturating_mul(24));
    (settings.archive_backup_hours > 0).then(|| BackupSchedule {
        every: hours(settings.archive_backup_hours),
        offset: hours(settings.archive_backup_utc_hour),
        keep: Some(keep).filter(|keep| !keep.is_zero()),
        reads_back: !settings.archive_backup_quick,
    })
}

/// Returns a random number of 64 bits.
fn random_u64() -> Result<u64, ServerError> {
    Ok(u64::try_from(super::random()? & u128::from(u64::MAX)).unwrap_or(0))
}
