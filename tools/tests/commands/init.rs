//! `cluster init`, `cluster install` and `profile`, without nodes. `cargo xtask three-machines` starts them.
#![expect(clippy::disallowed_methods, reason = "the tests look at the files that the commands write")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use crate::cluster::{output, program, tidelog};

/// The administrator's home, and the root of a machine with the package.
struct Machine(tempfile::TempDir);

impl Machine {
    fn new() -> Self {
        let place = Self(tempfile::tempdir().unwrap());
        fs::create_dir_all(place.0.path().join("root/var/lib/tidelog")).unwrap();
        place
    }

    /// Standard output after a success, otherwise standard error.
    fn run(&self, line: &str) -> Result<String, String> {
        let dir = self.0.path();
        let done = output(tidelog().current_dir(dir).env("XDG_CONFIG_HOME", dir).args(line.split(' ')));
        let [out, error] = [done.stdout, done.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        if done.status.success() { Ok(out) } else { Err(error) }
    }

    fn refuses(&self, line: &str, code: &str) {
        let error = self.run(line).unwrap_err();
        assert!(error.contains(code), "{line}: {error}");
    }
}

#[test]
fn a_bundle_is_installed_only_on_its_machine_and_never_over_another_node() {
    let place = Machine::new();
    let path = |name: &str| place.0.path().join(name);
    place.refuses("cluster init --hosts a,b,A --dir one", "E3340");
    place.refuses("cluster init --hosts a@east,b --dir one", "E3340");
    place.run("cluster init --hosts 127.0.0.1@east,192.0.2.1@west --dir one").unwrap();
    place.refuses("cluster init --hosts 127.0.0.1 --dir one", "E3341");
    place.run("cluster init --hosts 127.0.0.1 --dir two").unwrap();

    let bundle = fs::read(path("one/bundles/127.0.0.1.tar")).unwrap();
    for secret in ["ca/ca.key", "kafka-ca/ca.key", "ca/admin.key", "admin.password"] {
        let secret = fs::read_to_string(path("one").join(secret)).unwrap();
        assert!(!String::from_utf8_lossy(&bundle).contains(secret.trim()));
    }
    fs::write(path("cut.tar"), &bundle[..bundle.len() / 2]).unwrap();

    place.refuses("cluster install cut.tar --root root", "E3342");
    place.refuses("cluster install one/bundles/192.0.2.1.tar --root root", "E3343");
    place.refuses("cluster install one/bundles/127.0.0.1.tar --root two", "E3345");
    assert!(!path("root/etc").exists());
    place.run("cluster install one/bundles/127.0.0.1.tar --root root").unwrap();

    let config = path("root/etc/tidelog/config.toml");
    assert_eq!(fs::metadata(config.with_file_name("node.key")).unwrap().permissions().mode() & 0o777, 0o640);
    let server = program("tidelogd");
    let checked = output(Command::new(server).arg("--check-config").arg("--config").arg(&config));
    assert!(checked.status.success(), "{checked:?}");

    fs::write(&config, "# edited").unwrap();
    place.run("cluster install one/bundles/127.0.0.1.tar --root root").unwrap();
    place.refuses("cluster install two/bundles/127.0.0.1.tar --root root", "E3344");
    place.refuses("cluster install one/bundles/192.0.2.1.tar --root root --behind-nat", "E3344");
    assert_eq!(fs::read_to_string(&config).unwrap(), "# edited");
}

#[test]
fn commands_use_the_selected_profile_unless_another_one_is_named() {
    let place = Machine::new();
    place.run("cluster init --hosts a --dir one").unwrap();
    place.run("profile create other --hosts b --ca one/ca/ca.pem --cert one/ca/admin.pem --key one/ca/admin.key").unwrap();
    place.refuses("cluster init --hosts a --dir other", "E3347");
    // The error names the file that a command has tried.
    fs::remove_file(place.0.path().join("one/client.toml")).unwrap();
    fs::remove_file(place.0.path().join("tidelog/profiles/other.toml")).unwrap();

    place.refuses("channel list", "one/client.toml");
    place.refuses("channel list --profile other", "other.toml");
    place.refuses("profile use third", "E3346");
    place.run("profile use other").unwrap();
    place.refuses("channel list", "other.toml");
    place.run("profile remove other").unwrap();
    place.refuses("channel list", "E3201");
    assert!(place.run("profile list").unwrap().contains("one/client.toml"));
}

/// Regression: an error proposed `tidelog up` for the directory of `cluster init`. That replaced the profile of production
/// by one of a cluster on this machine.
#[test]
fn up_leaves_the_directory_of_another_cluster_alone() {
    let place = Machine::new();
    place.run("cluster init --hosts a --dir one").unwrap();
    assert!(!place.run("doctor --dir one").unwrap_err().contains("tidelog up"));
    place.refuses("up --dir one --nodes 1 --tidelogd /bin/false", "E3357");
    assert!(fs::read_to_string(place.0.path().join("one/client.toml")).unwrap().contains("a:7400"));
}

/// Regression: these commands replaced files of others. A certificate for the host `ca` destroyed the authority.
#[test]
fn no_command_replaces_a_file_that_it_did_not_write() {
    let place = Machine::new();
    place.run("cluster init --hosts 127.0.0.1 --dir one").unwrap();
    place.run("certs issue --dir one/ca --client admin").unwrap();
    place.refuses("certs kafka --dir one/kafka-ca --host ca", "E3357");
    fs::write(place.0.path().join("one/ca/shop.key"), "mine").unwrap();
    place.run("certs issue --dir one/ca --client shop").unwrap();
    assert_eq!(fs::read_to_string(place.0.path().join("one/ca/shop.key.replaced-1")).unwrap(), "mine");

    for (file, line) in [
        ("a/ca.key", "certs create --dir a"),
        ("b/ca.key", "certs kafka --dir b --host h"),
        ("c/admin.password", "cluster init --hosts a --dir c"),
        ("d/making/notes", "up --dir d --tidelogd /bin/false"),
        ("root/etc/tidelog/node.key", "cluster install one/bundles/127.0.0.1.tar --root root"),
        ("logo.svg", "bench latency --svg logo.svg"),
    ] {
        let path = place.0.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "mine").unwrap();
        place.refuses(line, "E3357");
        assert_eq!(fs::read_to_string(path).unwrap(), "mine");
    }
}

/// Regression: `cluster init` said that it had selected production. The next command changed the cluster of the variable.
#[test]
fn a_selection_that_the_variable_overrides_is_a_warning() {
    let place = Machine::new();
    let warns = |variable: &str, line: &str| {
        let dir = place.0.path();
        let mut command = tidelog();
        command.current_dir(dir).env("XDG_CONFIG_HOME", dir).env("TIDELOG_PROFILE", variable);
        String::from_utf8(output(command.args(line.split(' '))).stderr)
            .unwrap()
            .contains("unset TIDELOG_PROFILE")
    };

    for line in ["cluster init --hosts a --dir one", "profile use one", "profile list"] {
        assert!(warns("trial/client.toml", line), "{line}");
    }
    assert!(!warns("one/client.toml", "profile use one"));
}

/// Regression: these commands ignored `--profile`, and acted on another cluster.
#[test]
fn a_command_that_names_two_clusters_is_refused() {
    let place = Machine::new();
    place.run("cluster init --hosts a --dir one --name production").unwrap();
    place.run("up --dir trial --nodes 1 --tidelogd /bin/false").unwrap_err();
    for line in
        ["down --dir trial", "cluster remove-node 0 --dir trial", "doctor --dir trial", "bench failover"]
    {
        place.refuses(&format!("{line} --profile production"), "E3367");
    }

    place.run("down --dir trial").unwrap();
    fs::write(place.0.path().join("production"), "").unwrap();
    place.refuses("channel list --profile production", "E3367");
}
