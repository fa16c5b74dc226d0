//! Errors of the command line itself. Errors of nodes and libraries keep their own codes.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use tidelog_client::{ClientError, Level};
use tidelog_engine::offline::OfflineError;
use tidelog_engine::offline::repair::RepairError;
use tidelog_messages::access::RuleKey;
use tidelog_messages::error_table;
use tidelog_messages::protocol::as_cause;
use tidelog_node::unsafe_recovery::RecoverError;
use tidelog_operations::OperationError;
use tidelog_wire::codes::{Code, Coded};
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, Partition, RaftIndex};
use tidelog_wire::keys::MasterKeyId;

use crate::commands::produce::input::InputError;

/// The result of a command, or of a part of it.
pub type Result<T, E = CliError> = std::result::Result<T, E>;

error_table! {
    /// Why a command has failed.
    #[derive(Debug, thiserror::Error, Coded)]
    #[expect(missing_docs, reason = "the message of each variant describes it")]
    pub enum CliError {
        #[error(
            "E3201 no cluster profile: give --profile FILE or set TIDELOG_PROFILE, or select one with `tidelog profile use`; \
             `tidelog dev` runs a node that needs none, and `tidelog up --dir D` creates a cluster with the profile D/client.toml"
        )]
        NoProfile => NotCommitted,
        #[error(
            "E3460 {}: cannot ask the cluster as the node of this machine: {why}; run the command with sudo or as the \
             node's user, or give --profile",
            config.display()
        )]
        OwnNode { config: PathBuf, why: String } => NotCommitted,
        // The outcome is unknown, because a new node may have joined before its process or files caused an error.
        #[error("E3202 {}: cannot {action}: {source}; check the path and its permissions, then repeat the command", path.display())]
        File { path: PathBuf, action: &'static str, source: io::Error } => Unknown,
        #[error(
            "E3203 {}: {what}; the file was edited or written by another version: restore it, or create a cluster in a new directory",
            path.display()
        )]
        Layout { path: PathBuf, what: String } => Unknown,
        #[error("E3204 {}: no tidelogd found: build it (`cargo build --bins`), or name it with --tidelogd FILE", path.display())]
        NoServer { path: PathBuf } => NotCommitted,
        #[error("E3310 the store of --archive does not work, so no cluster was created: {source}")]
        StoreUnusable { source: tidelog_archive::ObjectError } => NotCommitted,
        #[error(
            "E3205 node {node} exited before it was ready; last lines of {}: {last_lines}; fix that, then repeat this command",
            log.display()
        )]
        NodeEnded { node: u64, log: PathBuf, last_lines: String } => Unknown,
        #[error(
            "E3206 not ready after {seconds} s: {waiting_for}; the nodes keep running: read their logs, or repeat this command \
             with a longer --wait-seconds"
        )]
        NotReady { seconds: u64, waiting_for: String } => Unknown,
        #[error(
            "E3207 {}: the cluster was created with {key} {found}, not {asked}; omit --{key}, or use another directory", dir.display()
        )]
        ShapeMismatch { dir: PathBuf, key: &'static str, found: String, asked: String } => NotCommitted,
        #[error("E3208 found no {count} consecutive free ports between {first} and {last}; give --base-port P")]
        NoPorts { count: u64, first: u16, last: u16 } => NotCommitted,
        #[error(
            "E3242 node {node} needs ports {first} to {last}, and some are in use; nothing was changed: stop the process that \
             listens there, then repeat this command"
        )]
        PortsTaken { node: u64, first: u16, last: u16 } => NotCommitted,
        #[error(
            "E3550 {ports} is in use, perhaps by Kafka or by another `tidelog dev`; nothing was started: stop that program, \
             choose other ports with --kafka-port and --base-port, or take free ones with `--base-port 0`"
        )]
        DevPortTaken { ports: String } => NotCommitted,
        #[error(
            "E3551 {}: this cluster runs already; nothing was started: use it, stop it first, or give another --dir",
            dir.display()
        )]
        AlreadyRuns { dir: PathBuf } => NotCommitted,
        #[error("E3552 cannot run `{program}`: {source}; check the name and PATH")]
        NoCommand { program: String, source: io::Error } => NotCommitted,
        #[error("E3553 `{program}` {how}: read its own output")]
        CommandFailed { program: String, how: String, code: u8 } => Unknown,
        #[error("E3554 node {node} has ended while `tidelog dev` ran; from the end of its log: {last_lines}; {advice}")]
        DevNodeEnded { node: u64, last_lines: String, advice: String } => Unknown,
        #[error("E3555 input: {0}; nothing was appended: remove the cause, then send the whole input again")]
        ConditionalInput(InputError) => NotCommitted,
        #[error(
            "E3556 port {port} would serve both Kafka clients and the HTTP of node {node}; nothing was started: move \
             --kafka-port or --base-port"
        )]
        PortsOverlap { port: u16, node: u64 } => NotCommitted,
        #[error(
            "E3370 {}: is a copy of the folder of process {pid}, which still runs and has the cluster's ports; nothing was \
             started: stop the original cluster first, or read the copy with `tidelog segment` or `tidelog import`",
            folder.display()
        )]
        CopyOfRunning { folder: PathBuf, pid: u32 } => NotCommitted,
        #[error(
            "E3243 {}: this file system is in memory, where a sync costs nothing; nothing was measured: name a directory on a disk \
             with --dir", dir.display()
        )]
        InMemory { dir: PathBuf } => NotCommitted,
        #[error(
            "E3245 of {due} records, {unacknowledged} were never acknowledged and {unreceived} never received: lower --rate, or \
             check the cluster; cause: {cause}"
        )]
        RecordsMissing { due: u64, unacknowledged: u64, unreceived: u64, cause: String } => Unknown,
        #[error(
            "E3450 cluster `{cluster}`: {cause}; nothing was measured: check --servers, that all brokers advertise a \
             reachable listener, and that --command-config has its settings for TLS and SASL"
        )]
        BrokersUnusable { cluster: String, cause: String } => NotCommitted,
        #[error(
            "E3451 {failed} of {rounds} rounds have no figures: read the logs of the brokers, then repeat the command; {first}"
        )]
        RoundsFailed { failed: usize, rounds: usize, first: String } => Unknown,
        #[error(
            "E3452 cluster `{cluster}`: the topic `{topic}` may remain, so the benchmark has stopped: delete the topic; cause: {cause}"
        )]
        TopicRemains { cluster: String, topic: String, cause: String } => Unknown,
        #[error("E3453 {}: {problem}", path.display())]
        ClientProperties { path: PathBuf, problem: String } => NotCommitted,
        #[error(
            "E3209 nodes still run after {seconds} s: {nodes}; wait and repeat `tidelog down`, or kill them with --force, which \
             loses no acknowledged record"
        )]
        StillRunning { seconds: u64, nodes: String } => Unknown,
        #[error(
            "E3240 node {node} (process {pid}) still runs after {seconds} s: `kill -9 {pid}`, which loses no acknowledged record, \
             then repeat this command"
        )]
        NodeStillRuns { node: u64, pid: u32, seconds: u64 } => Unknown,
        #[error(
            "E3259 node {node} runs, but not as the process that `tidelog up` started: another process holds {}; no signal was sent: \
             stop it where it was started, such as in its container, or find it with `fuser {}`, then repeat this command",
            lock.display(), lock.display()
        )]
        UnrecordedProcess { node: u64, lock: PathBuf } => NotCommitted,
        #[error(
            "E3210 {}: another tidelog command or a node uses this directory; wait until it ends, or stop it", dir.display()
        )]
        DirectoryBusy { dir: PathBuf } => NotCommitted,
        #[error("E3211 {}: no cluster in this directory: `tidelog up --dir {}` creates one", dir.display(), dir.display())]
        NoCluster { dir: PathBuf } => NotCommitted,
        #[error(
            "E3377 {}: no cluster of this machine in this directory, but other files of tidelog: check the path, or name \
             the client.toml of their cluster with --profile instead", dir.display()
        )]
        NotLocal { dir: PathBuf } => NotCommitted,
        #[error(
            "E3357 {}: exists, and this command did not write it for this purpose; it is unchanged: choose another name or \
             directory, or move it away", path.display()
        )]
        ForeignFile { path: PathBuf } => NotCommitted,
        #[error(
            "E3367 the profile {} is not that of {other}, so it is unclear which cluster you mean; nothing was changed: \
             correct or omit --profile and TIDELOG_PROFILE", profile.display()
        )]
        TwoClusters { profile: PathBuf, other: String } => NotCommitted,
        #[error(
            "E3268 {}: the cluster is stopped; nothing was changed: start it with `tidelog up --dir {}`, then repeat this command",
            dir.display(), dir.display()
        )]
        ClusterStopped { dir: PathBuf } => NotCommitted,
        #[error("E3212 there is no node {node}; the cluster has nodes {have}")]
        NoNode { node: u64, have: String } => NotCommitted,
        #[error(
            "E3213 process {pid} of node {node}: cannot {action}: {source}; if another user started it, run this command as that user"
        )]
        Process { node: u64, pid: u32, action: &'static str, source: io::Error } => Unknown,
        #[error("E3214 {}: cannot start the server: {source}; fix that, then repeat this command", program.display())]
        Spawn { program: PathBuf, source: io::Error } => Unknown,
        #[error(
            "E3215 cannot run the command: {source}; check the limits of processes and open files (`ulimit -a`)"
        )]
        Runtime { source: io::Error } => Unknown,
        #[error(
            "E3216 {}: a certificate authority exists here, and its cluster needs its key to add nodes; nothing was changed: use \
             another directory", path.display()
        )]
        AuthorityExists { path: PathBuf } => NotCommitted,
        #[error(
            "E3217 input: {0}; all records before that line are stored, and no others were sent: remove the cause, then send \
             the input from that line on"
        )]
        Input(#[from] InputError) => NotCommitted,
        #[error(
            "E3218 partition {} of channel `{channel}`: records up to offset {end} are committed, but fetches return none from \
             offset {offset} on; none were skipped: see `tidelog status`, or read another replica (`--node`)",
            log.partition
        )]
        Stalled { channel: String, log: LogId, offset: Offset, end: Offset } => NotCommitted,
        #[error("E3219 interrupted; records that were acknowledged before are safe, and the outcome of any request in flight is unknown")]
        Interrupted => Unknown,
        #[error(
            "E3220 found no input for the demo: run it in a checkout of the project, or name a text file with --data"
        )]
        NoStream => NotCommitted,
        #[error("E3221 no other node became leader within {seconds} s: read the logs of the nodes")]
        NoLeader { seconds: u64 } => NotCommitted,
        #[error(
            "E3223 a guarantee is broken: {broken}; keep the cluster's directory as evidence, and report this error"
        )]
        GuaranteeBroken { broken: String } => NotCommitted,
        #[error("E3224 node {node} has no replica of partition {partition} of channel `{channel}`: `tidelog status` shows the nodes that have one")]
        NoReplica { channel: String, partition: Partition, node: NodeId } => NotCommitted,
        #[error(
            "E3225 found {ranges} damaged ranges; all records outside of them can be read: \
             `tidelog segment repair PATH --from COPY` shows what it can repair"
        )]
        Damaged { ranges: usize } => NotCommitted,
        #[error(
            "E3226 {logs} logs differ between the two sides: find out which side is correct before you copy anything"
        )]
        LogsDiffer { logs: usize } => NotCommitted,
        #[error(
            "E3228 cannot compare {logs} logs: the two copies share no offsets that are intact in both; \
             `tidelog segment verify` shows the damage"
        )]
        NotCompared { logs: usize } => NotCommitted,
        #[error(
            "E3241 cannot compare {log} on {side}: {why}; replicas not compared: {replicas}, all others are equal: fix the \
             cause, then repeat this command"
        )]
        ReplicasNotCompared { replicas: usize, log: String, side: String, why: String } => NotCommitted,
        #[error(
            "E3250 {ranges} damaged ranges in replicas, the first in {log} on node {node}; nodes repair damage from other \
             replicas: repeat this command in a minute, and if ranges remain see `tidelog explain E3250`"
        )]
        DamagedReplicas { ranges: usize, log: String, node: NodeId } => NotCommitted,
        #[error(
            "E3229 {logs} logs could not be verified completely: verify them in their data directory, where the checkpoints are, \
             run `tidelog doctor --data-dir`, or compare them with another copy (`tidelog segment compare`)"
        )]
        NotFullyVerified { logs: usize } => NotCommitted,
        #[error(
            "E3227 {ranges} damaged ranges remain: no available copy proves their contents; name another copy of the log with --from, \
             or start the node, which judges a tail by its raft log"
        )]
        NotRepaired { ranges: usize } => NotCommitted,
        #[error(
            "E3232 the change is not complete after {seconds} s: {waiting_for}; the cluster continues with it: see `tidelog cluster status`"
        )]
        NotSettled { seconds: u64, waiting_for: String } => Committed,
        #[error(
            "E3477 the cluster is not balanced, and waiting does not help: {why}; see docs/operations/rebalance.md"
        )]
        NotBalanced { why: String } => NotCommitted,
        #[error(
            "E3253 the cluster did not report its members within {seconds} s: {waiting_for}; nothing was changed: see `tidelog \
             cluster status`, then repeat this command"
        )]
        MembersUnknown { seconds: u64, waiting_for: String } => NotCommitted,
        #[error(
            "E3233 the cluster needs node {node} now: {reason}; nothing was changed: wait until `tidelog cluster status` shows every \
             other node ready"
        )]
        UnsafeChange { node: u64, reason: String } => NotCommitted,
        #[error(
            "E3238 node {node} stays: another command cancelled its removal; to remove it, repeat this command"
        )]
        RemovalCancelled { node: u64 } => NotCommitted,
        #[error("E3239 node {node} has left the cluster; nothing was changed: add a new node instead")]
        AlreadyRemoved { node: u64 } => NotCommitted,
        #[error(
            "E3244 node {node} runs on another machine, at {peer}, and could not reach a node that this command creates; nothing was \
             changed: add the node by hand, see docs/operations/grow.md"
        )]
        RemoteMember { node: u64, peer: String } => NotCommitted,
        #[error(
            "E3234 raft group {group} has no other reachable voter; its leader stays: see `tidelog cluster status`"
        )]
        NoTransferTarget { group: GroupId } => NotCommitted,
        #[error("E3235 {refused} of {asked} channels were not created; the others were")]
        NotCreated { refused: usize, asked: usize } => NotCommitted,
        #[error("E3236 partition {partition} of channel `{channel}` has no cursor `{name}`: `tidelog cursor list` shows all")]
        NoCursor { channel: String, partition: Partition, name: String } => NotCommitted,
        #[error("E3390 there is no transactional id `{id}`: `tidelog transaction list --all` shows all")]
        NoTransactionalId { id: String } => NotCommitted,
        #[error("E3391 {found}; nothing was aborted: `tidelog transaction list` shows the open transactions")]
        NothingOpen { found: String } => NotCommitted,
        #[error(
            "E3270 the password was not set: {reason}; type it when asked, or give --password-file FILE (`-` is standard input)"
        )]
        Password { reason: &'static str } => NotCommitted,
        #[error("E3271 there is no user `{name}`: `tidelog user list` shows all")]
        NoUser { name: String } => NotCommitted,
        #[error(transparent)]
        Token(#[from] tidelog_messages::protocol::TokenError) => NotCommitted,
        #[error(
            "E2740 cannot read a token: name a text file that has it, or send it to standard input; it is never an argument"
        )]
        TokenFile => NotCommitted,
        #[error("E3272 there is no {rule}; nothing was changed: `tidelog acl list` shows all rules")]
        NoRule { rule: Box<RuleKey> } => NotCommitted,
        #[error(
            "E3287 there is no quota for {entity}; nothing was changed: `tidelog quota list` shows all quotas"
        )]
        NoQuota { entity: String } => NotCommitted,
        #[error("E3237 not confirmed; nothing was changed: type `{sentence}` when asked, or give --yes")]
        NotConfirmed { sentence: &'static str } => NotCommitted,
        #[error(
            "E3265 --lost-node names node {node}, which still answers or whose data directory was given; nothing was changed: if its disk \
             is lost, stop the node first, otherwise omit it"
        )]
        LostNodeExists { node: u64 } => NotCommitted,
        #[error(
            "E3266 raft group {group}: this node has entries up to {last}, and node {node} has more; nothing was changed: \
             run this command on the data directory of node {node}"
        )]
        LongerLogElsewhere { group: GroupId, node: NodeId, last: RaftIndex } => NotCommitted,
        #[error(
            "E3267 nodes {nodes} were not compared and may have records that this node lacks; nothing was changed: start them and \
             give --profile, or name their data directories with --compare-with; if their disks are lost too, name them with --lost-node"
        )]
        NodesNotCompared { nodes: String } => NotCommitted,
        #[error("E3275 {url}: cannot restore from this archive: {why}")]
        BadArchive { url: String, why: String } => NotCommitted,
        #[error("E3284 {url}: {why}; nothing was changed: name one with --cluster{clusters}")]
        WhichCluster { url: String, why: &'static str, clusters: String } => NotCommitted,
        #[error(
            "E3286 this cluster has no archive; nothing was changed: name one with --from, or run `tidelog cluster config set archive.url=URL`"
        )]
        NoArchive => NotCommitted,
        #[error("E3311 the health verdict is `{}`: follow the next step of each finding", level.name())]
        NotHealthy { level: Level } => NotCommitted,
        #[error("E3312 the health of the cluster is unknown: {why}")]
        HealthUnknown { why: String } => NotCommitted,
        #[error("E3313 {why}: `tidelog health` shows the cause and the next step")]
        NotServed { why: &'static str } => NotCommitted,
        #[error(
            "E3314 channel `{channel}`: cannot read {partitions}: any others were printed, and `tidelog health` shows the next \
             step; cause: {source}"
        )]
        PartitionsUnread { channel: String, partitions: String, source: Box<ClientError> } => NotCommitted,
        #[error(
            "E3454 channel `{channel}`: the search has not read everything ({cause}); repeat the command{flags}"
        )]
        SearchStopped { channel: String, cause: String, flags: String } => NotCommitted,
        #[error(
            "E3455 channel `{channel}`: {offsets} offsets could not be searched, so more records may match; {why}"
        )]
        SearchIncomplete { channel: String, offsets: u64, why: &'static str } => NotCommitted,
        #[error(
            "E3459 channel `{channel}`: an open transaction holds the newest records of {partitions} back, so the output lacks \
             them: see `tidelog channel describe`, and repeat the command after its end"
        )]
        RecordsHeld { channel: String, partitions: String } => NotCommitted,
        #[error("E3456 cannot continue the search: {why}; without --continue, it begins again")]
        WrongToken { why: String } => NotCommitted,
        #[error(
            "E3315 consumer group `{name}`: cannot commit, so the next run prints the last records again; cause: {source}"
        )]
        NotCommitted { name: String, source: Box<ClientError> } => of(source),
        #[error(
            "E3316 some coordinators did not answer, so the list may lack groups: `tidelog health` shows the cause"
        )]
        GroupsMissing => NotCommitted,
        #[error("E3490 there may be further {what}, because {why}: see `tidelog health`, and repeat the command")]
        ClientsMissing { what: &'static str, why: String } => NotCommitted,
        #[error("E3340 invalid hosts, so nothing was written: {why}")]
        BadHosts { why: String } => NotCommitted,
        #[error(
            "E3341 {}: exists, and may belong to a cluster; nothing was written: use another --dir, or add a machine with --add",
            path.display()
        )]
        InitExists { path: PathBuf } => NotCommitted,
        #[error(
            "E3342 {}: not a bundle of `tidelog cluster init`: {why}; nothing was installed: copy DIR/bundles/HOST.tar again",
            path.display()
        )]
        BadBundle { path: PathBuf, why: String } => NotCommitted,
        #[error(
            "E3343 this is the bundle of node {node} on {host}, but this machine ({here}) {found}; nothing was installed: install the \
             bundle of this machine, or correct the name's address; give --behind-nat only if {host} leads here"
        )]
        WrongMachine { node: NodeId, host: String, here: String, found: String } => NotCommitted,
        #[error(
            "E3344 {}: belongs to {found}, but the bundle is for {expected}; nothing was installed: install the right bundle, or stop \
             the old node and move this directory away",
            path.display()
        )]
        MachineTaken { path: PathBuf, found: String, expected: String } => NotCommitted,
        #[error(
            "E3345 {}: {source}, so the group of the service is unknown; nothing was installed: install the package first",
            path.display()
        )]
        NoPackage { path: PathBuf, source: io::Error } => NotCommitted,
        #[error("E3346 there is no profile `{name}`: `tidelog profile list` shows all")]
        NoSuchProfile { name: String } => NotCommitted,
        #[error(
            "E3347 cannot name a profile `{name}`: {why}; nothing was written: choose another name (`cluster init` has --name), or \
             free this one with `tidelog profile remove`"
        )]
        ProfileName { name: String, why: String } => NotCommitted,
        #[error(
            "E3348 no place for the list of profiles; nothing was written: set HOME or XDG_CONFIG_HOME to an absolute path"
        )]
        NoHome => NotCommitted,
        #[error("E3360 {what}; nothing was changed: correct the following, then repeat the command{obstacles}")]
        StepNotSafe { what: &'static str, obstacles: String } => NotCommitted,
        #[error("E3361 {dir}: {found}; nothing was changed: run `tidelog certs authority {next}`")]
        WrongStep { dir: PathBuf, found: &'static str, next: &'static str } => NotCommitted,
        #[error("E3362 certificate {id} is not revoked; nothing was changed: see `tidelog certs revoked`")]
        NotRevoked { id: tidelog_wire::ids::CertificateId } => NotCommitted,
        #[error(
            "E3363 {path}: expected the certificate of a client, a user or a node, found {found}; nothing was changed: {next}"
        )]
        CannotRevoke { path: PathBuf, found: String, next: &'static str } => NotCommitted,
        #[error("E3364 {what}: `tidelog health` shows the cause and the next step")]
        CertificatesUnknown { what: &'static str } => NotCommitted,
        #[error(
            "E3400 {}: cannot start the job: {source}; its record has not failed: correct the command or its permissions, then \
             start the worker again",
            program.display()
        )]
        JobNotStarted { program: PathBuf, source: io::Error } => NotCommitted,
        #[error(
            "E3401 no leader has confirmed the results of {jobs} jobs, so they may run again: check `tidelog health`, then start \
             the worker again"
        )]
        JobsUnconfirmed { jobs: u64 } => Unknown,
        #[error(
            "E3403 `{name}` is a consumer group or no group, expected a share group; nothing was changed: `tidelog group list` shows all"
        )]
        NoShareGroup { name: String } => NotCommitted,
        #[error(
            "E3404 share group `{name}` has no dead letter at offset {offset} of this partition; nothing was changed: \
             `tidelog group dead-letters` lists all"
        )]
        NoDeadLetter { name: String, offset: Offset } => NotCommitted,
        // These records count as removed now, so a repetition would succeed without them.
        #[error(
            "E3405 the records of {records} dead letters are gone from their channel, and no letter has a copy; they now count as \
             removed, and all others were retried: produce these jobs again"
        )]
        RecordsGone { records: u64 } => Committed,
        #[error(
            "E3406 the command has not reached all dead letters of {queues} queues, such as {first}; it has finished the other \
             queues: remove the cause, and repeat the command"
        )]
        QueuesUnfinished { queues: usize, first: String, outcome: tidelog_client::Outcome } => field(outcome),
        #[error(
            "E3407 share group `{name}` has no queue for {place}, or this client may not see it; nothing was changed: `tidelog group \
             describe` shows its queues"
        )]
        NoQueue { name: String, place: String } => NotCommitted,
        #[error(
            "E3408 the worker has stopped, because nothing reads its output any more; the other records stay in their \
             queue: start it again with a reader, or write to a file"
        )]
        ReaderGone => Unknown,
        #[error(
            "E3409 the command has done its work, but cannot write its result to standard output: {source}; check where the output \
             goes, and repeat only a command that changes nothing"
        )]
        ResultUnwritten { source: io::Error } => Committed,
        #[error(
            "E3410 the records of channel `{channel}` are imported, but not all of its groups; the result says why: remove the cause, \
             and repeat the import before you start consumers or workers"
        )]
        PartlyImported { channel: String } => Unknown,
        #[error(
            "E3411 the command is incomplete: {state}; remove the cause, and repeat the command; cause: {}",
            as_cause(.cause)
        )]
        Incomplete { state: String, cause: String } => Unknown,
        #[error(
            "E3430 `{asked}` is no error code of this release, expected one such as E1108: copy it from the beginning of the \
             message, or use the `tidelog` of the release that has printed it"
        )]
        UnknownCode { asked: String } => NotCommitted,
        #[error("E3480 {rule}; nothing was sent: see the examples in `tidelog produce --help`")]
        FlagsConflict { rule: &'static str } => NotCommitted,
        #[error(
            "E3481 channel `{channel}`: partition {partition} cannot be purged, so no record of any partition was deleted: remove \
             the cause, and repeat the command; cause: {}",
            as_cause(.cause)
        )]
        PurgeNotBegun { channel: String, partition: u32, cause: String } => NotCommitted,
        #[error(
            "E3482 channel `{channel}` is not empty: open transactions hold {kept} offsets, and the others are deleted: wait until \
             they end (`tidelog channel describe {channel}` shows them), and repeat the command"
        )]
        PurgeHeld { channel: String, kept: u64 } => Unknown,
        #[error(
            "E3540 the preview lacks {partitions} partitions, whose leaders have not answered; nothing was changed: see \
             `tidelog health`, and repeat the command"
        )]
        PreviewIncomplete { partitions: u64 } => NotCommitted,
        #[error(
            "E3501 the plan forbids mirror `{name}`; nothing was changed: remove each blocker, and repeat the command"
        )]
        MirrorBlocked { name: String } => NotCommitted,
        #[error(
            "E3502 mirror `{name}` is not known to have all that its source has: see the lags and problems in the result, and \
             `tidelog health`"
        )]
        MirrorIncomplete { name: String } => NotCommitted,
        #[error(
            "E3503 mirror `{name}` could leave something behind, so no channel became writable: remove each obstacle, and \
             repeat the command"
        )]
        NotPromoted { name: String } => NotCommitted,
        #[error(
            "E3504 mirror `{name}`: nothing is wrong so far, but a part is not copied yet, as listed: repeat the command once \
             the clients have stopped. After a promotion nothing more is copied: follow `tidelog mirror status`"
        )]
        MirrorJobBehind { name: String } => Unknown,
        #[error(
            "E3505 mirror `{name}`: errors have ended a part of the work, as listed: remove their causes, and repeat the \
             command"
        )]
        MirrorJobFailed { name: String } => Unknown,
        #[error(
            "E3506 mirror `{name}`: the two sides differ, as listed: find out which one is right before you move \
             clients or delete anything"
        )]
        MirrorDiffers { name: String } => Unknown,
        #[error(
            "E3523 it is not fully known what needs the master keys; nothing was changed: keep all keys, remove the cause, and \
             repeat the command; cause: {first}"
        )]
        KeysUnknown { first: String } => NotCommitted,
        #[error(
            "E3524 the last change of keys is unfinished, as listed: keep all master keys, and check `tidelog health`"
        )]
        KeysChanging => NotCommitted,
        #[error("E3525 the cluster knows no master key {id}; nothing was changed: name one of its keys: {known}")]
        NoMasterKey { id: MasterKeyId, known: String } => NotCommitted,
        #[error(
            "E3526 master key {id} is in use, with {channels} live channels; nothing was changed: first run `tidelog keys rotate \
             --to ID` with another key"
        )]
        MasterKeyInUse { id: MasterKeyId, channels: u64 } => NotCommitted,
        #[error(transparent)]
        KeySource(#[from] tidelog_engine::encryption::KeySourceError) => NotCommitted,
        #[error(transparent)]
        Key(#[from] tidelog_engine::encryption::KeyError) => NotCommitted,
        #[error(transparent)]
        Operation(OperationError) => of(0),
        #[error(transparent)]
        Checkpoint(#[from] tidelog_state::archived::UnknownCheckpoint) => NotCommitted,
        #[error(transparent)]
        Archive(#[from] tidelog_archive::ArchiveError) => Unknown,
        #[error(transparent)]
        Recover(#[from] Box<RecoverError>) => Unknown,
        #[error(transparent)]
        Offline(#[from] OfflineError) => Unknown,
        #[error(transparent)]
        Repair(#[from] RepairError) => Unknown,
        #[error(transparent)]
        Client(#[from] ClientError) => of(0),
        #[error(transparent)]
        Tls(#[from] tidelog_tls::TlsError) => Unknown,
    }
}

impl From<OperationError> for CliError {
    #[expect(clippy::wildcard_enum_match_arm, reason = "all other errors have their codes already")]
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::UnknownChannel { channel } => ClientError::UnknownChannel { channel }.into(),
            OperationError::UnknownPartition { channel, log, partitions } => {
                ClientError::UnknownPartition { channel, partition: log.partition.get(), partitions }.into()
            }
            OperationError::NotRemoved { path, source } => Self::File { path, action: "remove", source },
            OperationError::NoResult => Self::Runtime { source: io::Error::other(error) },
            error => Self::Operation(error),
        }
    }
}

impl CliError {
    /// The code of the node's own error, if a node has ended the request and this error has another code.
    pub(crate) fn node_code(&self) -> Option<Code> {
        let reply = if let Self::Client(ClientError::GroupNotCreated { source, .. }) = self {
            source.reply()
        } else if let Self::Client(error) = self {
            error.reply()
        } else if let Self::Operation(OperationError::Request(error)) = self {
            error.reply.as_ref()
        } else {
            None
        };
        reply.code().filter(|code| Some(*code) != self.code())
    }

    /// 1 for a failure, 2 for wrong usage, 3 if `segment verify` could not verify everything or the health
    /// is unknown, 4 to 6 for the levels of the health verdict, 7 for the conflict of a conditional append.
    pub(crate) fn exit_code(&self) -> ExitCode {
        if let Self::NotHealthy { level } = self {
            return ExitCode::from(match level {
                Level::Healthy => 0,
                Level::Degraded => 4,
                Level::Unavailable => 5,
                Level::DataLost => 6,
            });
        }
        if let Self::CommandFailed { code, .. } = self {
            return ExitCode::from(*code);
        }

        // As shells report it.
        if let Self::NoCommand { source, .. } = self {
            return ExitCode::from(if source.kind() == io::ErrorKind::NotFound { 127 } else { 126 });
        }
        if matches!(self, Self::Client(ClientError::Conflict { .. })) {
            return ExitCode::from(7);
        }

        let is_wrong_usage = matches!(
            self,
            Self::NoProfile
                | Self::OwnNode { .. }
                | Self::ShapeMismatch { .. }
                | Self::NoCluster { .. }
                | Self::NotLocal { .. }
                | Self::TwoClusters { .. }
                | Self::NoNode { .. }
                | Self::InMemory { .. }
                | Self::UnknownCode { .. }
                | Self::WrongToken { .. }
                | Self::FlagsConflict { .. }
                | Self::Offline(OfflineError::NothingHere { .. })
                | Self::Operation(OperationError::Offline(OfflineError::NothingHere { .. }))
                | Self::Repair(RepairError::Offline(OfflineError::NothingHere { .. }))
        );

        if is_wrong_usage {
            ExitCode::from(2)
        } else if matches!(
            self,
            Self::NotFullyVerified { .. }
                | Self::HealthUnknown { .. }
                | Self::SearchStopped { .. }
                | Self::SearchIncomplete { .. }
                | Self::RecordsHeld { .. }
                | Self::MirrorJobBehind { .. }
                | Self::KeysUnknown { .. }
        ) {
            ExitCode::from(3)
        } else if matches!(
            self,
            Self::NotBalanced { .. } | Self::MirrorIncomplete { .. } | Self::KeysChanging
        ) {
            ExitCode::from(4)
        } else {
            ExitCode::FAILURE
        }
    }
}
