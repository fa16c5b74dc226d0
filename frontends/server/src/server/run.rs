//! Starts and stops a node, step by step.
//!
//! Start:
//! 1. Check master keys, data directory, certificates and addresses, without any change.
//! 2. Start admin HTTP, so that operators can watch the recovery.
//! 3. Recover and join the cluster.
//! 4. Accept native clients, and Kafka clients if `kafka.listen` is set.
//! 5. Write `addresses.json`. Its existence tells other programs that the node accepts clients.
//!
//! Stop, within `stop_seconds` or until a second signal:
//! 1. Transfer leadership to other nodes.
//! 2. Refuse new requests, answer waiting fetches, and end the tasks of mirrors.
//! 3. Sync all files and write the last checkpoints.
//! 4. Answer the requests under way, and close the connections.
//! 5. Stop admin HTTP.
//!
//! No acknowledged record is lost, even if the stop is interrupted.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tidelog_archive::remote;
use tidelog_consensus::raft_log::open_engine_log;
use tidelog_engine::directory::lock::{self, LockError};
use tidelog_engine::encryption::MasterKeys;
use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_node::Node;
use tidelog_node::keys::Encryption;
use tidelog_node::metrics::NodeMetrics;
use tidelog_node::runtime::{
    Addresses, ArchiveConfig, Fatal, NodeConfig, NodeHandle, Reformat, Start, SystemClock, TokioExecutor,
};
use tidelog_tls::{Credentials, HostCredentials};
use tidelog_wire::ids::{BootEpoch, Incarnation, NodeId};
use tokio::task::JoinHandle;

use super::capacity::Capacity;
use super::credentials::{self, PemPaths};
use super::directory;
use super::error::ServerError;
use super::kafka::{self, HostFiles};
use super::machine::Machine;
use super::master_keys::Loader;
use super::ports::{self, Claimed};
use super::profile::ProfileWriter;
use super::renewal::{Renewal, Renewed};
use super::signals::{self, EndSignals};
use super::sources::SourceFiles;
use super::systemd::{Phase, Systemd};
use super::{access, admin, limits, logs, notices};
use crate::admin::AdminFrontEnd;
use crate::config::{Configuration, Endpoints, Settings, StartMode};
use crate::kafka::KafkaFrontEnd;
use crate::log_lines::LOG_LINES;
use crate::native::NativeFrontEnd;
use tidelog_broker::{Broker, MemoryLimit};

/// Longest time for a front-end to send its last answers. Consensus has stopped by then, so every
/// request has an answer, and a client that does not read it must not delay the exit.
const DRAIN_MAX: Duration = Duration::from_secs(2);
/// Time between two looks for segments that the archive does not have.
const ARCHIVE_PAUSE: Duration = Duration::from_secs(5);
/// Longest wait for the data directory during a restart within this process.
const RELEASED_WITHIN: Duration = Duration::from_secs(15);

// The exit codes. `docs/reference/configuration.md` lists all of them; 2 means a wrong configuration.
/// The node stopped as requested.
const EXIT_STOPPED: u8 = 0;
/// The node could not start or continue.
const EXIT_FAILED: u8 = 1;
/// A sync or a write of the raft log failed.
const EXIT_DISK_FAILED: u8 = 3;
/// The stop took too long, or a second signal came.
const EXIT_CUT_SHORT: u8 = 4;
/// The node could not start, because an address or a resource was not available. A later start may succeed.
const EXIT_UNAVAILABLE: u8 = 5;

/// Runs a node until it is told to stop, and returns the exit code. `mode` says how to treat its
/// data directory. `advice` ends the error of a refused start.
pub(crate) fn run(configuration: &Configuration, mode: StartMode, advice: &str) -> u8 {
    if let Err(source) = logs::start(configuration.settings.log_format, configuration.settings.log_level) {
        eprintln!(
            "{}; {advice}",
            ServerError::System { action: "start the thread that writes the log", source }
        );
        return EXIT_UNAVAILABLE;
    }
    let code = run_logged(configuration, mode).unwrap_or_else(|error| {
        tracing::error!("{error}; {advice}");
        if error.may_pass() { EXIT_UNAVAILABLE } else { EXIT_FAILED }
    });
    LOG_LINES.flush();
    code
}

fn run_logged(configuration: &Configuration, mode: StartMode) -> Result<u8, ServerError> {
    let capacity = Capacity::of(configuration, Machine::claim());
    tracing::info!("limits: {capacity}");
    for excess in capacity.excesses(&configuration.settings) {
        tracing::warn!("{excess}");
    }
    let built = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .worker_threads(workers())
        .thread_name("front-ends")
        .build();
    let runtime = built.map_err(|source| ServerError::System { action: "start threads", source })?;
    let code = runtime.block_on(run_node(configuration, &capacity, mode));
    // A read that hangs on a broken disk must not delay the exit.
    runtime.shutdown_timeout(Duration::from_secs(1));
    code
}

/// Threads for the network: half of the processors, because disk threads, apply and other processes
/// need the rest. Waking a task on the same thread costs a tenth of waking another thread.
fn workers() -> usize {
    std::thread::available_parallelism().map_or(1, |processors| processors.get().div_ceil(2))
}

/// A running node with its front-ends.
struct Serving {
    broker: Arc<Broker>,
    handle: NodeHandle,
    admin: Vec<AdminFrontEnd>,
    native: NativeFrontEnd,
    kafka: Option<KafkaFrontEnd>,
    /// Renews certificates.
    renewal: JoinHandle<()>,
    #[cfg(feature = "otlp")]
    _traces: Option<super::traces::Traces>,
}

async fn run_node(
    configuration: &Configuration,
    capacity: &Capacity,
    mode: StartMode,
) -> Result<u8, ServerError> {
    let mut signals = EndSignals::listen()?;
    let systemd = Systemd::connect()?;
    let mut again = None;
    loop {
        let starting = Box::pin(start(configuration, capacity, mode, again.take(), &systemd));
        let mut serving = tokio::select! {
            serving = starting => serving?,
            signal = signals.next() => {
                // The node has acknowledged nothing yet, and recovery can be interrupted anywhere.
                tracing::info!(signal, "stopped while starting");
                return Ok(EXIT_STOPPED);
            }
        };
        systemd.enter(Phase::Running(Arc::downgrade(&serving.broker), serving.handle.metrics()));
        let signal = tokio::select! {
            signal = signals.next() => signal,
            reset = serving.must_rejoin() => {
                // The next start gives up all replicas, so there is nothing to transfer or to sync.
                serving.handle.abandon().await;
                stop(serving).await;
                systemd.enter(Phase::Starting);
                again = Some(Start::Rejoin { given_up: reset.given_up });
                continue;
            }
        };
        systemd.enter(Phase::Stopping);
        return Ok(end(configuration, serving, &mut signals, signal).await);
    }
}

/// Stops the node. Gives up after `stop_seconds` or after a second signal.
async fn end(
    configuration: &Configuration,
    serving: Serving,
    signals: &mut EndSignals,
    signal: &'static str,
) -> u8 {
    let within = Duration::from_secs(configuration.settings.stop_seconds);
    tracing::info!(signal, seconds = within.as_secs(), "stopping; a second signal interrupts the stop");
    tokio::select! {
        stopped = tokio::time::timeout(within, Box::pin(stop(serving))) => match stopped {
            Ok(()) => {
                tracing::info!("stopped");
                EXIT_STOPPED
            }
            Err(_) => {
                tracing::warn!("the stop exceeds stop_seconds and is interrupted; no acknowledged record is lost");
                EXIT_CUT_SHORT
            }
        },
        signal = signals.next() => {
            tracing::warn!(signal, "the stop is interrupted; no acknowledged record is lost");
            EXIT_CUT_SHORT
        }
    }
}

impl Serving {
    /// Completes when the node has found that it must rejoin the cluster with a new identity.
    async fn must_rejoin(&mut self) -> Reformat {
        let mut demanded = self.handle.watch_reformat();
        match demanded.wait_for(Option::is_some).await.map(|demanded| demanded.clone()) {
            Ok(Some(reset)) => reset,
            // The node has stopped.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }
}

/// Everything that is prepared before consensus starts.
struct Prepared {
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
) -> Result<Prepared, ServerError> {
    let settings = &configuration.settings;
    let (node, data_dir) = (NodeId(settings.node), &settings.data_dir);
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
    Ok(Prepared {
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
async fn start(
    configuration: &Configuration,
    capacity: &Capacity,
    mode: StartMode,
    again: Option<Start>,
    systemd: &Systemd,
) -> Result<Serving, ServerError> {
    let settings = &configuration.settings;
    // First of all, because the recovery may take long and SIGHUP must not end the process.
    let (hangups, keys) = (signals::hangups()?, Loader::new(settings)?);
    let mut prepared = prepare(configuration, mode, keys.load().await?)?;
    access::warn_of_others(settings, &prepared.paths.key);
    let wanted = configuration.endpoints();
    let claimed = match again {
        Some(start) => {
            prepared.start = start;
            released(&prepared.storage, &settings.data_dir).await;
            ports::claim_again(&wanted).await
        }
        None => ports::claim(&wanted),
    };
    let Claimed { endpoints, native, kafka, http } = claimed?;
    let metrics = Arc::new(NodeMetrics::default());
    let broker = new_broker(settings, capacity, Arc::clone(&metrics));
    #[cfg(feature = "schemas")]
    super::schemas::attach(&broker, settings)?;
    let oidc = super::oidc::attach(&broker, settings)?;
    broker.access().attach_credentials(prepared.credentials.clone(), prepared.host_credentials.clone());
    let admin =
        admin::start(&broker, configuration, &endpoints, http, prepared.admin_credentials.clone(), &oidc)?;

    let config = node_config(configuration, capacity.memory, &prepared, &endpoints, metrics)?;
    systemd.enter(Phase::Recovering(Arc::downgrade(&broker)));
    let handle = Node::start(config).await?;
    for note in handle.recovery_notes() {
        tracing::info!("recovery: {note}");
    }
    broker.attach(handle.clone());
    oidc.keep_keys(Arc::clone(&broker));
    broker.monitoring().start_sampling(tidelog_wire::lengths::narrow(settings.metrics_names_max));
    #[cfg(feature = "otlp")]
    let traces = super::traces::Traces::start(&broker, settings)?;
    spawn_tasks(&broker, &handle, keys, configuration);
    let [of_native, of_kafka] = limits::of_connections(settings, capacity);
    let requests = limits::request_budget(&broker, capacity);
    let native = NativeFrontEnd::start(
        Arc::clone(&broker),
        native,
        &prepared.credentials,
        of_native,
        Arc::clone(&requests),
    )?;
    let (credentials, logins) = (prepared.host_credentials.as_ref(), capacity.queued_logins());
    let kafka = kafka::start(&broker, configuration, kafka, credentials, of_kafka, logins, requests)?;
    announce(configuration, &handle, &endpoints, &prepared)?;
    let renewal = tokio::spawn(renewal(configuration, prepared, &endpoints, &broker).run(hangups).boxed());
    Ok(Serving {
        #[cfg(feature = "otlp")]
        _traces: traces,
        broker,
        handle,
        admin,
        native,
        kafka,
        renewal,
    })
}

fn new_broker(settings: &Settings, capacity: &Capacity, metrics: Arc<NodeMetrics>) -> Arc<Broker> {
    let (limits, admins) = (limits::of_requests(settings, capacity.memory), settings.access_admins.clone());
    let broker =
        Broker::new(NodeId(settings.node), limits, admins, metrics, tidelog_broker::Effects::system());
    capacity.publish(broker.counts());
    Arc::new(broker)
}

/// Starts the tasks that end by themselves when the node stops.
fn spawn_tasks(broker: &Arc<Broker>, handle: &NodeHandle, keys: Loader, configuration: &Configuration) {
    tokio::spawn(keys.run(Arc::clone(broker)).boxed());
    let sources = Arc::new(SourceFiles::new(configuration.mirror_sources()));
    drop(tidelog_mirror::start(Arc::clone(broker), handle.clone(), sources));
    let (watching, naming) = (Arc::clone(broker), Arc::clone(broker));
    tokio::spawn(async move { watching.monitoring().watch_health().await }.boxed());
    if let Some(name) = configuration.settings.cluster_name.clone() {
        tokio::spawn(async move { drop(naming.cluster().give_first_name(name).await) }.boxed());
    }
}

fn renewal(
    configuration: &Configuration,
    prepared: Prepared,
    endpoints: &Endpoints,
    broker: &Arc<Broker>,
) -> Renewal {
    let Prepared { storage, credentials, paths, host_credentials, admin_credentials, .. } = prepared;
    let settings = &configuration.settings;
    let mut renewed = vec![Renewed::Node { paths, node: NodeId(settings.node), credentials }];
    if let Some((files, credentials)) = HostFiles::given(settings).zip(host_credentials) {
        renewed.push(Renewed::Host { files, credentials, hosts: kafka::hosts(configuration, endpoints) });
    }
    if let Some((files, credentials)) = HostFiles::of_admin(settings).zip(admin_credentials) {
        let host = configuration.advertised_admin(endpoints.admin).host();
        renewed.push(Renewed::Admin { files, credentials, host });
    }
    Renewal { storage, renewed, broker: Arc::clone(broker) }
}

/// Waits until the stopped node has released the data directory. A read or a transfer may use it a
/// little longer. After the timeout, the start reports the process that holds it.
async fn released(storage: &Arc<dyn Storage>, data_dir: &Path) {
    let deadline = tokio::time::Instant::now() + RELEASED_WITHIN;
    while let Err(LockError::Held { .. }) = lock::take(storage.as_ref(), data_dir)
        && tokio::time::Instant::now() < deadline
    {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Announces the running node and its addresses, in the log and in files.
fn announce(
    configuration: &Configuration,
    handle: &NodeHandle,
    endpoints: &Endpoints,
    Prepared { storage, client, .. }: &Prepared,
) -> Result<(), ServerError> {
    let identity = handle.identity();
    let data_dir = &configuration.settings.data_dir;
    let admin = configuration.registered_admin(endpoints.admin);
    let native = endpoints.native.to_string();
    let begin = |client| {
        ProfileWriter::begin(Arc::clone(storage), data_dir, client, handle, native.clone(), admin.clone())
    };
    let profile = client.as_ref().map(begin).transpose()?;
    let addresses = notices::write_addresses(storage.as_ref(), configuration, endpoints)?;
    tracing::info!(
        node = %identity.node,
        cluster = %identity.cluster,
        boot_epoch = %identity.boot_epoch,
        native = %endpoints.native,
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

async fn stop(serving: Serving) {
    serving.renewal.abort();
    if let Some(kafka) = &serving.kafka {
        kafka.drain().await;
    }
    let mut stopping = serving.handle.watch_stopping();
    let refusing = async {
        // The node serves until it has transferred its leadership, so that clients learn the name
        // of the next leader.
        drop(stopping.wait_for(|stopping| *stopping).await);
        serving.broker.begin_stop();
    };
    tokio::join!(serving.handle.stop(), refusing);
    let kafka = async {
        if let Some(kafka) = serving.kafka {
            kafka.stop(DRAIN_MAX).await;
        }
    };
    tokio::join!(serving.native.stop(DRAIN_MAX), kafka);
    join_all(serving.admin.into_iter().map(|admin| admin.stop(DRAIN_MAX))).await;
}

fn node_config(
    configuration: &Configuration,
    memory: MemoryLimit,
    prepared: &Prepared,
    endpoints: &Endpoints,
    metrics: Arc<NodeMetrics>,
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
        addresses: Addresses {
            native: advertised(endpoints.native),
            kafka: (!endpoints.kafka.is_empty())
                .then(|| configuration.advertised_kafka(&endpoints.kafka).to_string()),
            admin: configuration.registered_admin(endpoints.admin),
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
        archive: archive(settings)?,
        encryption: Encryption {
            master_keys: prepared.master_keys.clone(),
            required: settings.encryption_required,
            ..Encryption::default()
        },
        fatal: Fatal::new(end_process),
    })
}

fn archive(settings: &Settings) -> Result<Option<ArchiveConfig>, ServerError> {
    let Some(url) = &settings.archive_url else { return Ok(None) };
    Ok(Some(ArchiveConfig {
        url: url.clone(),
        objects: remote::open_for_node(url, &settings.data_dir)?,
        segment_age: Duration::from_secs(settings.archive_segment_minutes.saturating_mul(60)),
        bytes_per_second: settings.archive_bandwidth,
        pause: ARCHIVE_PAUSE,
        cache_bytes: settings.archive_cache,
        drill_every: Some(Duration::from_secs(settings.archive_drill_hours.saturating_mul(3600)))
            .filter(|every| !every.is_zero()),
        when_disk_full: settings.archive_when_disk_full,
    }))
}

/// Returns a random number of 64 bits.
fn random_u64() -> Result<u64, ServerError> {
    Ok(u64::try_from(super::random()? & u128::from(u64::MAX)).unwrap_or(0))
}

/// Ends the process at once. Nobody knows any more what is durable, so the node must not
/// acknowledge anything.
fn end_process(message: &str) {
    tracing::error!("{message}");
    // The only writer of the raft log waits in this function, so the node acknowledges nothing
    // meanwhile.
    LOG_LINES.flush();
    std::process::exit(i32::from(EXIT_DISK_FAILED));
}
