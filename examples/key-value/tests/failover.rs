//! Three real processes of the store.

use std::io::{BufRead as _, BufReader, Lines, PipeReader, PipeWriter, Write as _};
use std::path::Path;
use std::process::Command;

use tidelog_harness::{Ports, Process};
use tidelog_testkit::eventually;

const PROGRAM: &str = env!("CARGO_BIN_EXE_key-value");
/// The leader gets so many writes, and is killed after it has acknowledged the first ones.
const WRITES: usize = 200;
const WRITES_BEFORE_KILL: usize = 20;

struct Member {
    /// Dropping it sends SIGKILL.
    process: Process,
    input: PipeWriter,
    output: Lines<BufReader<PipeReader>>,
}

impl Member {
    fn start(dir: &Path, node: usize, ports: &Ports) -> Self {
        let peers = [0, 1, 2].map(|place| format!("127.0.0.1:{}", ports.first() + place)).join(",");
        let (commands, input) = std::io::pipe().unwrap();
        let (output, answers) = std::io::pipe().unwrap();
        let mut command = Command::new(PROGRAM);
        command.arg(dir).args([node.to_string(), peers]).args(["raft.prefill=0", "disk_reserve=1MiB"]);
        let process = Process::spawn(command.stdin(commands).stdout(answers)).unwrap();
        Self { process, input, output: BufReader::new(output).lines() }
    }

    fn send(&mut self, command: &str) {
        writeln!(self.input, "{command}").unwrap();
    }

    fn answer(&mut self) -> String {
        self.output.next().expect("the process runs").unwrap()
    }

    /// Repeats a command while it fails, as during an election.
    fn ask(&mut self, command: &str) -> String {
        eventually(command, || {
            self.send(command);
            let answer = self.answer();
            if answer.starts_with("error") || answer.starts_with("unknown") {
                Err(answer)
            } else {
                Ok(answer)
            }
        })
    }

    /// Kills the process, and returns the answers that it has written until then.
    fn kill(self) -> Vec<String> {
        drop(self.process);
        self.output.map(Result::unwrap).collect()
    }
}

#[test]
fn the_store_keeps_each_acknowledged_write_when_its_leader_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    assert!(Command::new(PROGRAM).arg(dir.path()).args(["init", "3"]).status().unwrap().success());

    let mut members: Vec<Member> = (0..3).map(|node| Member::start(dir.path(), node, &ports)).collect();
    for member in &mut members {
        assert_eq!(member.ask("get colour"), "none");
    }
    assert_eq!(members[0].ask("set colour red"), "ok");

    let leader = eventually("a node that leads", || {
        (0..3).find(|node| members[*node].ask("leader") == format!("leader {node}"))
    });
    let mut killed = members.remove(leader);
    let mut answers = Vec::new();
    for number in 0..WRITES {
        killed.send(&format!("set key-{number} {number}"));
    }

    while answers.len() < WRITES
        && answers.iter().filter(|answer| *answer == "ok").count() < WRITES_BEFORE_KILL
    {
        answers.push(killed.answer());
    }

    answers.extend(killed.kill());
    let acknowledged: Vec<usize> = (0..answers.len()).filter(|number| answers[*number] == "ok").collect();
    assert!(!acknowledged.is_empty(), "{answers:?}");

    let has_all = |member: &mut Member| {
        for number in &acknowledged {
            assert_eq!(member.ask(&format!("get key-{number}")), format!("value {number}"));
        }
    };
    members.iter_mut().for_each(has_all);
    assert_eq!(members[0].ask("set colour dark blue"), "ok");
    assert_eq!(members[1].ask("get colour"), "value dark blue");

    let mut restarted = Member::start(dir.path(), leader, &ports);
    assert_eq!(restarted.ask("get colour"), "value dark blue");
    has_all(&mut restarted);
}
