//! `work` as a supervisor: under signals, as process 1, without its cluster, and when it dies.
//!
//! With [`ONE_FAILURE`], any failure makes a dead letter. So a record that a successor gets has not failed.

#![expect(clippy::disallowed_methods, reason = "jobs and tests talk through real files")]

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use procfs::process::{Process, all_processes};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::Value;
use tidelog_client::{Client, ClientOptions, Profile, WorkerOptions};

use super::queues::{NO_BACK_OFF, configure, worked};
use crate::cluster::{Cluster, eventually, output};

const UNIT: &str = include_str!("../../../packaging/worker/mail-worker.service");
const DEPLOYMENT: &str = include_str!("../../../packaging/worker/deployment.yaml");

const ONE_FAILURE: &str = "share.delivery.count.limit=1";
const SHORT_LOCK: &str = "share.record.lock.duration.ms=4000";
/// Each job's script begins with this. `await FILE` also ends with the test, whose directory then disappears.
const PRELUDE: &str = r#"await() { until [ -e "$1" ] || [ ! -e client.toml ]; do sleep 0.05; done; }"#;
/// A job of three processes, which note their ids. One leaves the process group, and one clears its environment.
const FAMILY: &str =
    "setsid sleep 1000 & echo $! >> pids; env -i sleep 1000 & echo $! >> pids; echo $$ >> pids; wait";

fn cluster_with(records: &[u8], settings: &[&str]) -> Cluster {
    let cluster = Cluster::of(1);
    cluster.create("jobs", &[]);
    cluster.send_with(&["jobs"], records);
    configure(&cluster, &[&[NO_BACK_OFF], settings].concat());
    cluster
}

/// The command of a [`Service`].
fn command(wrapper: &[&str], cluster: &Cluster, flags: &[&str], script: &str) -> Command {
    let script = format!("{PRELUDE}; {script}");
    let worker = cluster.command(&[&["work", "jobs"], flags, &["--", "sh", "-c", &script]].concat());
    let mut command = Command::new("env");
    command.args(wrapper).arg(worker.get_program()).args(worker.get_args());
    command.current_dir(cluster.dir()).process_group(0).stdin(Stdio::null());
    command
}

/// A worker in a process group of its own. Dropping it kills the group.
struct Service {
    child: Child,
}

impl Service {
    fn start(cluster: &Cluster, flags: &[&str], script: &str) -> Self {
        Self::under(&[], cluster, flags, script)
    }

    /// Starts the worker through the command `wrapper`.
    fn under(wrapper: &[&str], cluster: &Cluster, flags: &[&str], script: &str) -> Self {
        Self::spawn(&mut command(wrapper, cluster, flags, script))
    }

    fn spawn(command: &mut Command) -> Self {
        Self { child: command.spawn().unwrap() }
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    #[track_caller]
    fn exit_code(mut self) -> Option<i32> {
        eventually("the worker ends", || !runs(self.pid()));
        self.child.wait().unwrap().code()
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            kill_process_group(self.pid(), Signal::KILL).unwrap_or_default();
            drop(self.child.wait());
        }
    }
}

fn lines(cluster: &Cluster, file: &str) -> Vec<String> {
    fs::read_to_string(cluster.dir().join(file)).unwrap_or_default().lines().map(str::to_owned).collect()
}

fn create(cluster: &Cluster, file: &str) {
    fs::write(cluster.dir().join(file), "").unwrap();
}

/// Waits until jobs have written `count` process ids to the file `pids`, and removes the file.
#[track_caller]
fn started(cluster: &Cluster, count: usize) -> Vec<Pid> {
    eventually("the jobs start", || lines(cluster, "pids").len() >= count);
    let pids =
        lines(cluster, "pids").iter().map(|line| Pid::from_raw(line.parse().unwrap()).unwrap()).collect();
    fs::remove_file(cluster.dir().join("pids")).unwrap();
    pids
}

/// Whether the process is no zombie, and its parent. `None` once it is reaped.
fn state(pid: Pid) -> Option<(bool, i32)> {
    let stat = Process::new(pid.as_raw_pid()).ok()?.stat().ok()?;
    Some((stat.state != 'Z', stat.ppid))
}

fn runs(pid: Pid) -> bool {
    state(pid).is_some_and(|(runs, _)| runs)
}

/// The children of a process, with its zombies.
fn children(parent: Pid) -> Vec<Pid> {
    let pids = all_processes().unwrap().flatten().filter_map(|process| Pid::from_raw(process.pid));
    pids.filter(|pid| state(*pid).is_some_and(|(_, found)| found == parent.as_raw_pid())).collect()
}

fn guard_of(worker: Pid) -> Pid {
    let last_argument = |pid: &Pid| Process::new(pid.as_raw_pid()).ok()?.cmdline().ok()?.pop();
    children(worker).into_iter().find(|pid| last_argument(pid).as_deref() == Some("work-guard")).unwrap()
}

#[track_caller]
fn wait_for_end(pids: &[Pid]) {
    eventually("the job's processes end", || !pids.iter().copied().any(runs));
}

/// Regression: supervisord sends SIGTERM and then SIGKILL to the worker's process group. The job got neither, and wrote its
/// result after a later record of its key.
#[test]
fn a_job_and_its_children_end_with_their_killed_worker() {
    // Neither the lock nor the grace time ends within the timeout of the test.
    let cluster = cluster_with(b"a\n", &["share.record.lock.duration.ms=600000"]);
    let worker = Service::start(&cluster, &["--grace", "10m"], FAMILY);
    let pids = started(&cluster, 3);
    let guard = guard_of(worker.pid());

    kill_process(guard, Signal::TERM).unwrap();
    kill_process_group(worker.pid(), Signal::TERM).unwrap();
    kill_process_group(worker.pid(), Signal::KILL).unwrap();

    wait_for_end(&[pids, vec![guard]].concat());
}

#[test]
fn the_job_of_a_paused_worker_has_ended_when_another_worker_gets_its_record() {
    let cluster = cluster_with(b"a\n", &[SHORT_LOCK]);
    let worker = Service::start(&cluster, &[], "echo $$ >> pids; exec sleep 1000");
    let job = started(&cluster, 1)[0];

    worker.signal(Signal::STOP);

    // The paused worker cannot reap its job.
    let state = format!("cut -d ' ' -f 3 /proc/{}/stat", job.as_raw_pid());
    assert_eq!(worked(&cluster, &[], &state), "Z\n");
    worker.signal(Signal::CONT);
    worker.signal(Signal::TERM);
    assert_eq!(worker.exit_code(), Some(0));
}

#[test]
fn a_worker_without_its_cluster_kills_the_job_and_goes_on_later() {
    let cluster = cluster_with(b"a\n", &[SHORT_LOCK]);
    let script = format!("if mkdir first; then {FAMILY}; else cat > second; fi");
    let worker = Service::start(&cluster, &["--until-empty"], &script);
    let pids = started(&cluster, 3);

    cluster.signal(0, Signal::STOP);
    wait_for_end(&pids);
    cluster.signal(0, Signal::CONT);

    assert_eq!(worker.exit_code(), Some(0));
    assert_eq!(lines(&cluster, "second"), ["a"]);
}

#[test]
fn a_worker_without_its_guard_kills_its_jobs_and_returns_their_records() {
    let cluster = cluster_with(b"a\n", &[ONE_FAILURE]);
    let worker = Service::start(&cluster, &[], FAMILY);
    let pids = started(&cluster, 3);

    kill_process(guard_of(worker.pid()), Signal::KILL).unwrap();

    assert_eq!(worker.exit_code(), Some(1));
    wait_for_end(&pids);
    assert_eq!(worked(&cluster, &[], "cat"), "a");
}

/// Regression: the worker wrote the value into a pipe. If it died meanwhile, the job saw a part that looked complete.
#[test]
fn a_job_has_its_whole_record_without_any_help_of_its_worker() {
    let cluster = cluster_with(b"", &[]);
    cluster.send_with(&["jobs", "-H", "trace-id=7"], &[vec![b'v'; 500_000], vec![b'\n']].concat());
    let script =
        r#"kill -STOP $PPID; cp "$TIDELOG_RECORD" record; echo $(wc -c) $TIDELOG_HEADER_TRACE_ID > seen"#;

    let _worker = Service::start(&cluster, &[], script);

    eventually("the job reads its value", || lines(&cluster, "seen") == ["500000 7"]);
    let record: Value = serde_json::from_str(&lines(&cluster, "record")[0]).unwrap();
    assert_eq!(record["headers"], cluster.json(&["consume", "jobs"])["headers"]);
}

/// Regression: each record of a killed worker ran alone. So its successor ran one job at a time, whatever `--jobs` said.
#[test]
fn the_records_of_a_killed_worker_run_side_by_side_at_its_successor() {
    let cluster = cluster_with(b"1\n2\n3\n4\n5\n6\n", &[SHORT_LOCK]);
    let killed = Service::start(&cluster, &["--jobs", "6"], "echo $$ >> pids; exec sleep 1000");
    started(&cluster, 6);
    drop(killed);

    let successor = Service::start(&cluster, &["--jobs", "6", "--until-empty"], "echo $$ >> pids; await go");

    started(&cluster, 6);
    create(&cluster, "go");
    assert_eq!(successor.exit_code(), Some(0));
}

/// Regression: a busy worker returned a suspect, and another worker ran it. The first one still started nothing until its
/// longest job had ended.
#[test]
fn a_busy_worker_fills_its_slots_again_after_another_one_has_run_the_suspect() {
    let cluster = cluster_with(b"a\n", &[SHORT_LOCK, "share.delivery.count.limit=2"]);
    let killed = Service::start(&cluster, &[], "echo $$ >> pids; exec sleep 1000");
    started(&cluster, 1);
    cluster.send_with(&["jobs"], b"long\n");
    let _busy = Service::start(&cluster, &["--jobs", "3"], "echo $$ >> pids; await never");
    started(&cluster, 1);

    drop(killed);
    cluster.wait_for(&["group", "describe", "jobs"], "a lock expires", |group| group["locked"] == 1);
    assert_eq!(worked(&cluster, &["--max", "1"], "cat"), "a");
    cluster.send_with(&["jobs"], b"b\nc\n");

    assert!(started(&cluster, 2).into_iter().all(runs));
}

/// Regression: the worker printed the result of a job before it started the next one, whose record it had already locked. If
/// the reader stalled, that lock expired, which counted as a failure.
#[test]
fn a_stalled_reader_of_the_output_fails_no_record() {
    let cluster = cluster_with(b"a\nb\n", &[ONE_FAILURE, SHORT_LOCK]);
    let (mut reader, mut full) = UnixStream::pair().unwrap();
    full.set_nonblocking(true).unwrap();
    while full.write_all(&[b'\n'; 1_024]).is_ok() {}
    full.set_nonblocking(false).unwrap();
    let flags = ["--json", "--until-empty"];

    let worker =
        Service::spawn(command(&[], &cluster, &flags, "echo $(cat) >> ran").stdout(OwnedFd::from(full)));

    cluster.wait_for(&["group", "describe", "jobs"], "the worker has no lock left", |group| {
        group["accepted"].as_u64() > Some(0) && group["locked"] == 0
    });
    std::thread::spawn(move || io::copy(&mut reader, &mut io::sink()));
    assert_eq!(worker.exit_code(), Some(0));
    assert_eq!(lines(&cluster, "ran"), ["a", "b"]);
}

#[test]
fn records_that_come_one_at_a_time_still_run_side_by_side() {
    let cluster = cluster_with(b"1\n2\n3\n", &[ONE_FAILURE]);
    let _worker = Service::start(&cluster, &["--jobs", "3"], "echo $$ >> pids; await go");
    assert!(started(&cluster, 3).into_iter().all(runs));
}

#[test]
fn accepts_that_go_with_takes_run_each_record_once_and_keep_to_max() {
    let records: String = (0..200).map(|number| format!("{number}\n")).collect();
    let cluster = cluster_with(records.as_bytes(), &[]);

    let first = worked(&cluster, &["--jobs", "4", "--max", "150"], "echo $(cat)");
    let rest = worked(&cluster, &[], "echo $(cat)");

    assert_eq!(first.lines().count(), 150);
    let mut seen: Vec<u32> = first.lines().chain(rest.lines()).map(|line| line.parse().unwrap()).collect();
    seen.sort_unstable();
    assert_eq!(seen, (0..200).collect::<Vec<_>>());
}

/// Regression: by default, systemd sends SIGTERM to all processes of a unit. Each restart counted as a failure of the running
/// job, so five restarts made a dead letter.
#[test]
fn a_signal_to_all_processes_fails_no_job_in_either_order() {
    let cluster = cluster_with(b"a\n", &[ONE_FAILURE]);
    for trap in [":", "trap 'exit 1' TERM"] {
        for is_worker_first in [true, false] {
            let worker =
                Service::start(&cluster, &[], &format!("{trap}; sleep 1000 & echo $$ >> pids; wait"));
            let job = started(&cluster, 1)[0];
            kill_process(guard_of(worker.pid()), Signal::TERM).unwrap();

            if is_worker_first {
                worker.signal(Signal::TERM);
                kill_process_group(job, Signal::TERM).unwrap();
            } else {
                kill_process_group(job, Signal::TERM).unwrap();
                // The worker has seen the end of its job once it has reaped it.
                eventually("the worker reaps its job", || state(job).is_none() || !runs(worker.pid()));
                worker.signal(Signal::TERM);
            }

            assert_eq!(worker.exit_code(), Some(0));
        }
    }
    assert_eq!(worked(&cluster, &[], "cat"), "a");
}

/// Regression: a worker ended while a slow node still had its take. The lock then expired, and that counted as a failure.
#[test]
fn a_worker_that_closes_returns_the_record_of_a_take_that_it_has_given_up() {
    let cluster = cluster_with(b"a\nb\n", &[ONE_FAILURE, SHORT_LOCK]);
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let client = Client::new(Profile::load(&cluster.0).unwrap(), ClientOptions::default()).unwrap();
        let worker = client.worker("jobs", WorkerOptions::new("jobs")).await.unwrap();
        worker.accept(&worker.take(1).await.unwrap()).await.unwrap();

        tokio::select! {
            biased;
            _ = worker.take(1) => panic!("a take needs an answer"),
            () = std::future::ready(()) => {}
        }
        worker.close().await;
    });
    assert_eq!(worked(&cluster, &[], "cat; echo \" $TIDELOG_DELIVERY_COUNT\""), "b 2\n");
}

#[test]
fn after_the_grace_time_a_job_gets_sigterm_then_sigkill_and_has_not_failed() {
    let cluster = cluster_with(b"a\n", &[ONE_FAILURE]);
    let script = "trap 'echo TERM >> signals' TERM; echo $$ >> pids; await never";
    let worker = Service::start(&cluster, &["--grace", "1s"], script);
    let pids = started(&cluster, 1);

    worker.signal(Signal::TERM);

    assert_eq!(worker.exit_code(), Some(0));
    assert!(lines(&cluster, "signals") == ["TERM"] && !runs(pids[0]));
    assert_eq!(worked(&cluster, &[], "cat"), "a");
}

/// Regression: if `--timeout` killed a job during a stop, that counted as a failure.
#[test]
fn a_job_that_times_out_during_a_stop_has_not_failed() {
    let cluster = cluster_with(b"a\n", &[ONE_FAILURE]);

    let worker = Service::start(&cluster, &["--timeout", "3s", "--grace", "10m"], "kill $PPID; await never");

    assert_eq!(worker.exit_code(), Some(0));
    assert_eq!(worked(&cluster, &[], "cat"), "a");
}

/// `timeout` signals the worker twice: alone, and with its process group. Both may arrive as one, so the test adds a third.
#[test]
fn under_timeout_a_job_finishes_and_only_a_later_signal_kills_it() {
    let cluster = cluster_with(b"a\nb\n", &[ONE_FAILURE]);
    let mut wrapped = command(&["timeout", "1h"], &cluster, &[], "echo $$ >> pids; await go; sleep 2");
    let timeout = Service::spawn(wrapped.stderr(File::create(cluster.dir().join("errors")).unwrap()));
    started(&cluster, 1);

    let child = children(timeout.pid())[0];
    let first = Instant::now();
    timeout.signal(Signal::ALARM);
    eventually("the stop begins", || lines(&cluster, "errors").concat().contains("stopping"));

    // On a loaded machine, the second in which signals count as one may be nearly over.
    if first.elapsed() < Duration::from_millis(400) {
        kill_process(child, Signal::TERM).unwrap();
    }
    create(&cluster, "go");
    assert_eq!(timeout.exit_code(), Some(124));

    let worker = Service::start(&cluster, &["--grace", "10m"], "echo $$ >> pids; await never");
    started(&cluster, 1);
    eventually("a later signal ends the worker", || {
        worker.signal(Signal::INT);
        !runs(worker.pid())
    });

    assert_eq!(worker.exit_code(), Some(1));
    assert_eq!(worked(&cluster, &[], "cat"), "b");
}

#[test]
fn a_dead_letter_has_the_exit_code_and_the_end_of_the_error_output() {
    let cluster = cluster_with(b"a\n", &[ONE_FAILURE]);
    let script = "seq 30000 >&2; echo 'no such user' >&2; exit 3";

    let ran = output(&mut cluster.command(&["work", "jobs", "--until-empty", "--", "sh", "-c", script]));

    let written = (1..=30_000).map(|number| format!("{number}\n")).collect::<String>() + "no such user\n";
    assert!(
        ran.status.success() && ran.stderr.starts_with(written.as_bytes()),
        "the worker passes all of it on"
    );

    let letter = cluster.json(&["consume", "dlq.jobs"]);
    let header = |name: &str| {
        let mut headers = letter["headers"].as_array().unwrap().iter();
        headers.find(|header| header["key"] == format!("__dlq.errors.{name}")).unwrap()["value"]
            .as_str()
            .unwrap()
    };
    assert!(header("message").contains("exit status: 3") && header("exit.code") == "3", "{letter}");
    assert!(header("output").len() == 1_024 && written.ends_with(header("output")), "{letter}");
}

/// The rest of the line of an example that begins with `key`.
fn value_in<'a>(example: &'a str, key: &str) -> &'a str {
    example.lines().find_map(|line| line.trim().strip_prefix(key)).unwrap()
}

/// The flags in the `arguments` of an example. Checks that the manager's `timeout` lets the worker end by itself.
fn flags_in<'a>(arguments: &[&'a str], timeout: &str) -> Vec<&'a str> {
    assert_eq!(arguments[0], "work");
    let flags: Vec<_> = arguments[2..].iter().copied().take_while(|flag| *flag != "--").collect();
    let seconds = |text: &str| text.trim_end_matches('s').parse::<u64>().unwrap();
    let grace = flags.iter().skip_while(|flag| **flag != "--grace").nth(1).unwrap();
    assert!(seconds(grace) + 15 <= seconds(timeout));
    flags
}

#[test]
fn the_example_unit_lets_a_job_finish() {
    let arguments: Vec<_> = value_in(UNIT, "ExecStart=/usr/bin/tidelog ").split(' ').collect();
    let flags = flags_in(&arguments, value_in(UNIT, "TimeoutStopSec="));
    // So systemd sends SIGTERM to the worker alone.
    assert_eq!((value_in(UNIT, "KillMode="), value_in(UNIT, "KillSignal=")), ("mixed", "SIGTERM"));
    let cluster = cluster_with(b"a\n", &[]);
    let worker = Service::start(&cluster, &flags, "echo $$ >> pids; await go; sleep 1");
    started(&cluster, 1);

    worker.signal(Signal::TERM);
    create(&cluster, "go");

    assert_eq!(worker.exit_code(), Some(0));
    assert_eq!(worked(&cluster, &[], "cat"), "", "the record is accepted");
}

/// Regression: as process 1, the worker inherited the children of its jobs, and never reaped them.
#[test]
fn as_process_1_of_the_example_deployment_it_reaps_orphans_and_stops_on_sigterm() {
    let arguments: Vec<&str> = serde_json::from_str(value_in(DEPLOYMENT, "args: ")).unwrap();
    let flags = flags_in(&arguments, value_in(DEPLOYMENT, "terminationGracePeriodSeconds: "));
    assert_eq!(value_in(DEPLOYMENT, "command: "), r#"["/usr/bin/tidelog"]"#);

    let cluster = cluster_with(b"a\n", &[]);
    let container = ["unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child"];
    let script = "(await orphans &); (await orphans &); echo $$ >> pids; await go; sleep 1";
    let unshare = Service::under(&container, &cluster, &flags, script);
    started(&cluster, 1);
    let init = children(unshare.pid())[0];
    assert_eq!(children(init).len(), 3, "the worker and two orphans");

    create(&cluster, "orphans");
    eventually("the orphans are reaped", || children(init).len() == 1);
    kill_process(init, Signal::TERM).unwrap();
    create(&cluster, "go");

    assert_eq!(unshare.exit_code(), Some(0));
    assert_eq!(worked(&cluster, &[], "cat"), "", "the record is accepted");
}
