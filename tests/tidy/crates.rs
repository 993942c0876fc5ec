//! Rules about the dependencies between crates, and about their manifests.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use toml::Table;

use crate::{File, assert_none, files, root};

/// The layers of ARCHITECTURE.md: each crate, and which of our crates it may use. Development
/// dependencies are unrestricted. A crate that is not in this list does not belong to the workspace yet.
const LAYERS: &[(&str, &[&str])] = &[
    ("proto", &[]),
    ("codec", &[]),
    ("util-core", &[]),
    ("util", &["util-core"]),
    ("security", &["util-core"]),
    ("server-common", &["security", "proto", "util"]),
    ("rpc", &["security", "proto", "codec", "util-core"]),
    ("tinykv-client", &["rpc", "proto", "codec", "util-core"]),
    ("etcd-layer", &["tinykv-client", "proto", "util-core"]),
    ("fitness", &["rpc", "security", "proto", "util"]),
    ("health", &["fitness", "rpc", "security", "proto", "codec", "util"]),
    (
        "gateway",
        &[
            "etcd-layer",
            "fitness",
            "health",
            "tinykv-client",
            "rpc",
            "server-common",
            "security",
            "codec",
            "proto",
            "util",
        ],
    ),
    ("engine", &["codec", "util"]),
    ("raft", &["proto", "util-core"]),
    ("raftstore", &["raft", "engine", "codec", "proto", "util"]),
    ("storage", &["raftstore", "engine", "codec", "proto", "util"]),
    ("coprocessor", &["storage", "codec", "proto"]),
    (
        "server",
        &[
            "proto",
            "codec",
            "util",
            "raft",
            "engine",
            "raftstore",
            "storage",
            "coprocessor",
            "fitness",
            "rpc",
            "tinykv-client",
            "server-common",
            "security",
        ],
    ),
    (
        "scheduler",
        &["fitness", "rpc", "security", "engine", "codec", "server-common", "proto", "util"],
    ),
    ("backup", &["etcd-layer", "tinykv-client", "rpc", "codec", "proto", "security", "util"]),
    ("launcher", &[]),
];

/// Tools and tests are above all layers, and may use everything.
const ON_TOP: &[&str] = &[
    "bench",
    "ctl",
    "playground",
    "workspace-hack",
    "course-clusters",
    "course-coordinator",
    "example-cluster",
    "judge",
    "my-kv",
    "my-raft",
    "my-shards",
    "scenarios",
    "settings",
    "sim",
    "skeleton",
    "test-support",
];

/// Libraries that only some crates may use, so that their use stays in one place.
const RESERVED: &[(&str, &[&str])] = &[
    ("rocksdb", &["engine"]),
    (
        "tonic",
        &[
            "proto",
            "rpc",
            "server-common",
            "scheduler",
            "server",
            "gateway",
            "bench",
            "scenarios",
            "ctl",
            "test-support",
        ],
    ),
    ("axum", &["gateway", "server-common"]),
    ("utoipa", &["gateway"]),
    ("object_store", &["backup"]),
    ("reqwest", &["backup"]),
    ("rustls", &["security"]),
    ("tokio-rustls", &["security"]),
    ("rcgen", &["security"]),
    ("x509-parser", &["security"]),
    (
        "prost",
        &[
            "proto",
            "ctl",
            "raft",
            "raftstore",
            "coprocessor",
            "server-common",
            "scheduler",
            "server",
            "rpc",
            "etcd-layer",
            "gateway",
            "course-clusters",
            "scenarios",
            "sim",
            "test-support",
        ],
    ),
];

struct Manifest {
    directory: String,
    table: Table,
}

fn manifests() -> Vec<Manifest> {
    let parse = |file: File| Manifest {
        directory: file.path.trim_end_matches("/Cargo.toml").to_owned(),
        table: file.text.parse().expect("cargo read it, so it is TOML"),
    };
    // Packages that use TiKV's client are outside the workspace.
    let others = ["Cargo.toml", "examples/", "tests/clients/"];
    let members = |file: &File| !others.iter().any(|other| file.path.starts_with(other));
    files(&["Cargo.toml"]).into_iter().filter(members).map(parse).collect()
}

impl Manifest {
    fn name(&self) -> &str {
        // Other crates know a published package by the name of its library.
        let name = self.table["package"]["name"].as_str().expect("a package has a name");
        name.strip_prefix("tinykv-").filter(|_| self.table.contains_key("lib")).unwrap_or(name)
    }

    fn dependencies(&self, section: &str) -> Vec<&str> {
        self.table
            .get(section)
            .and_then(|section| section.as_table())
            .map_or(Vec::new(), |table| table.keys().map(String::as_str).collect())
    }
}

fn check_layers(manifests: &[Manifest]) -> Vec<String> {
    let layers: BTreeMap<_, _> = LAYERS.iter().copied().collect();
    let ours = |name: &str| layers.contains_key(name) || ON_TOP.contains(&name);
    let mut complaints = Vec::new();
    for manifest in manifests {
        let name = manifest.name();
        if ON_TOP.contains(&name) {
            continue;
        }
        let Some(allowed) = layers.get(name) else {
            complaints.push(format!("{name}: give the crate a layer in tests/tidy/crates.rs"));
            continue;
        };
        for dependency in manifest.dependencies("dependencies") {
            if ours(dependency) && !allowed.contains(&dependency) {
                complaints.push(format!("{name} may not use {dependency}: it is not below it"));
            }
        }
    }
    complaints
}

fn check_reserved(manifests: &[Manifest]) -> Vec<String> {
    let mut complaints = Vec::new();
    for manifest in manifests {
        for (library, users) in RESERVED {
            let uses = manifest.dependencies("dependencies").contains(library);
            if uses && !users.contains(&manifest.name()) {
                complaints.push(format!("{} may not use {library}", manifest.name()));
            }
        }
    }
    complaints
}

fn check_common(manifest: &Manifest) -> Vec<String> {
    let mut complaints = Vec::new();
    let name = manifest.name();
    let directory = manifest.directory.rsplit('/').next().unwrap_or_default();
    if directory != name && !name.ends_with(&format!("-{directory}")) {
        complaints.push(format!(
            "{}: a package is named as its directory, not {name}",
            manifest.directory
        ));
    }
    let inherited = |section: &str, key: &str| {
        let value = manifest.table.get(section).and_then(|table| table.get(key));
        value.and_then(|value| value.get("workspace")).and_then(toml::Value::as_bool) == Some(true)
    };
    for key in ["version", "edition", "rust-version", "license", "publish"] {
        let is_published =
            key == "publish" && manifest.table["package"].get(key) == Some(&true.into());
        if !inherited("package", key) && !is_published {
            complaints.push(format!("{name}: take {key} from the workspace"));
        }
    }
    let lints = manifest.table.get("lints").and_then(|lints| lints.get("workspace"));
    if lints.and_then(toml::Value::as_bool) != Some(true) {
        complaints.push(format!("{name}: take the lints from the workspace"));
    }
    complaints
}

#[test]
fn no_crate_uses_a_higher_layer() {
    assert_none(check_layers(&manifests()));
}

#[test]
fn reserved_libraries_stay_where_they_belong() {
    assert_none(check_reserved(&manifests()));
}

#[test]
fn manifests_take_what_is_common_from_the_workspace() {
    assert_none(manifests().iter().flat_map(check_common));
}

/// Cargo builds the binaries only for the tests of the root package.
#[test]
fn only_the_root_package_starts_binaries_in_tests() {
    let mut all = manifests();
    all.retain(|manifest| {
        let support =
            manifest.table.get("dev-dependencies").and_then(|all| all.get("test-support"));
        let features = support.and_then(|support| support.get("features")?.as_array());
        features.is_some_and(|features| features.contains(&"cluster".into()))
    });
    assert_none(all.iter().map(|m| format!("{}: move these tests to tests/acceptance", m.name())));
}

/// Returns each crate that Cargo compiles with these options, with its version and its features.
fn compiled(options: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--locked", "--prefix=none", "--format={p} {f}"]).args(options.split(' '));
    // Without a target, Cargo merges a build script's crate with its equal in a binary, and shows the dependencies of only one.
    cargo.arg("--target=host-tuple");
    let output = cargo.current_dir(root()).output().expect("Cargo has built this test");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout);
    // The test doubles of our own crates are the one intended difference.
    let without_testing = |line: &str| line.replace(",testing", "").replace("testing", "");
    text.lines().map(|line| without_testing(line.trim_end_matches(" (*)"))).collect()
}

#[test]
fn binaries_and_tests_use_the_same_library_features() {
    let most = compiled("--features=outside,criterion");
    for options in
        ["-p=tinykv --edges=no-dev --no-default-features", "--edges=no-dev", "--workspace"]
    {
        let mut other = &compiled(options) - &most;
        // These two contain the code for S3.
        other.retain(|line| !line.starts_with("tinykv ") && !line.starts_with("backup "));
        assert_none(other.iter().map(|line| {
            let name = line.split(' ').next();
            let wanted: Vec<_> =
                most.iter().filter(|line| line.split(' ').next() == name).collect();
            format!("{line}: add the other features of {wanted:?} to cmd/workspace-hack")
        }));
    }
}

#[test]
fn raft_needs_no_runtime_no_settings_and_no_metrics() {
    let is_heavy = |line: &&String| {
        ["tokio ", "toml ", "prometheus"].iter().any(|name| line.starts_with(name))
    };
    assert_none(compiled("-p=raft").iter().filter(is_heavy).cloned());
    assert!(compiled("-p=util").iter().filter(is_heavy).count() >= 3);
}

#[test]
fn applications_compile_nothing_that_only_servers_need() {
    let heavy = ["rcgen ", "toml ", "prometheus", "slog-term "];
    let mut needed = compiled("-p=tinykv-client --edges=no-dev");
    needed.retain(|line| heavy.iter().any(|name| line.starts_with(name)));
    assert_none(needed);
}

#[test]
fn no_crate_lies_inside_another() {
    let directories: Vec<_> = manifests().into_iter().map(|it| it.directory).collect();
    let is_nested =
        |inner: &&String| directories.iter().any(|outer| inner.starts_with(&format!("{outer}/")));
    assert_none(directories.iter().filter(is_nested).cloned());
}

#[test]
fn no_toolchain_is_pinned() {
    // A pinned name that a machine lacks would have to be downloaded; rust-version says what is needed.
    assert_none(files(&["rust-toolchain", "rust-toolchain.toml"]).into_iter().map(|f| f.path));
}

#[test]
fn the_checks_of_manifests_can_fail() {
    let manifest = |directory: &str, text: &str| Manifest {
        directory: directory.to_owned(),
        table: text.parse().expect("written here"),
    };
    let raft = manifest(
        "components/raft",
        "[package]\nname = 'raft'\n[dependencies]\nstorage = {}\nrocksdb = '1'",
    );
    assert_eq!(check_layers(&[raft]), ["raft may not use storage: it is not below it"]);
    let raft =
        manifest("components/raft", "[package]\nname = 'raft'\n[dependencies]\nrocksdb = '1'");
    assert_eq!(check_reserved(&[raft]), ["raft may not use rocksdb"]);
    let util = manifest("components/util", "[package]\nname = 'common'");
    assert_eq!(check_layers(std::slice::from_ref(&util)).len(), 1);
    assert_eq!(check_common(&util).len(), 7);
}
