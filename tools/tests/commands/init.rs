//! `cluster init`, `cluster install` and `profile`, without nodes. `cargo xtask three-machines` starts them.
#![expect(clippy::disallowed_methods, reason = "the tests look at the files that the commands write")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use crate::cluster::{output, tidelog};

/// The administrator's home, and the root of a machine with the package.
struct Place(tempfile::TempDir);

impl Place {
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
    let place = Place::new();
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
    let server = std::path::Path::new(env!("CARGO_BIN_EXE_tidelog")).with_file_name("tidelogd");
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
    let place = Place::new();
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
