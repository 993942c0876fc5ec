//! The command `setup`: writes a bundle of certificates and settings for each machine, and one for the administrator.
//!
//! ```text
//! certificates/, certificates/etcd/    the two CAs, which stay on the administrator's machine
//! bundles/10.0.0.1/                    the files for /etc/tinykv, which `tinykv-install` installs
//! bundles/kubernetes/                  with `--kubernetes`: the Secrets of the manifest
//! bundles/admin/                       a certificate and the list of the schedulers, for `--bundle`
//! ```
//!
//! Only the first scheduler can form a cluster, and only if all others say that they have none. So a bundle also
//! fits the replacement of its machine. An existing bundle keeps its settings, apart from the list of the schedulers.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use clap::Args;
use rpc::dial::with_port as address;
use security::Role;
use security::ca::{CertificateAuthority, CertificateFiles};
use serde_json::{Value, json};
use util::clock::{Clock as _, SystemClock};

use crate::output::{Cell, Output, Table};
use crate::{CtlError, Result};

/// The file of the administrator's bundle that lists the schedulers.
pub(crate) const SCHEDULERS: &str = "schedulers";

const SCHEDULER_FILE: &str = "tinyscheduler-server.toml";
const GATEWAY_FILE: &str = "tinykv-gateway.toml";
const CLUSTER_CA: &str = "certificates";
const ETCD_CA: &str = "certificates/etcd";

/// The arguments of `setup`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Setup {
    /// IP address or name of each machine, optionally with its zone: 10.0.0.1=rack1.
    #[arg(required_unless_present_any = ["renew", "kubernetes"], value_name = "ADDRESS[=ZONE]")]
    pub machines: Vec<String>,
    /// Also run a scheduler on these machines. In a new cluster, the first three have one anyway.
    #[arg(long)]
    pub with_scheduler: bool,
    /// Issue new certificates for all existing bundles, including the administrator's. Existing settings stay.
    #[arg(long, conflicts_with_all = ["machines", "with_scheduler"])]
    pub renew: bool,
    /// Write the certificates for the manifest kubernetes.yml in this namespace, instead of bundles. Repeat it to renew them.
    #[arg(long, value_name = "NAMESPACE", conflicts_with_all = ["machines", "with_scheduler", "renew"])]
    pub kubernetes: Option<String>,
}

/// Writes the bundles below the working directory.
pub(crate) fn run(args: &Setup) -> Result<Output> {
    if args.renew {
        return renew();
    }
    let now = SystemClock.wall();
    let cluster_ca = CertificateAuthority::open_or_create(CLUSTER_CA.as_ref(), "tinykv", now)?;
    let etcd_ca = CertificateAuthority::open_or_create(ETCD_CA.as_ref(), "etcd", now)?;
    if let Some(namespace) = &args.kubernetes {
        return write_secrets(namespace, &cluster_ca, &etcd_ca);
    }
    let machines: Vec<_> =
        args.machines.iter().map(|it| it.split_once('=').unwrap_or((it, ""))).collect();
    // This also checks all addresses, before any gets into the list of the schedulers.
    let issue = |(host, _): &(&str, &str)| cluster_ca.store(&[(*host).to_owned()], now);
    let certificates = machines.iter().map(issue).collect::<Result<Vec<_>, _>>()?;

    let admin = Path::new("bundles/admin");
    let known = known_schedulers();
    let mut schedulers = known.clone();
    if schedulers.is_empty() {
        copy(admin, "", CLUSTER_CA, &cluster_ca.client("admin", Role::Admin, now)?)?;
    }
    for (host, _) in &machines {
        let is_wanted = args.with_scheduler || (known.is_empty() && schedulers.len() < 3);
        if is_wanted && !schedulers.contains(&address(host, 2379)) {
            schedulers.push(address(host, 2379));
        }
    }
    write(&admin.join(SCHEDULERS), &(schedulers.join("\n") + "\n"))?;

    let mut rows = Vec::new();
    for ((host, zone), certificate) in machines.into_iter().zip(certificates) {
        let bundle = Path::new("bundles").join(host);
        copy(&bundle, "", CLUSTER_CA, &certificate)?;
        let names: &[_] = if zone.is_empty() { &["scheduler"] } else { &["scheduler", "labels"] };
        update(
            &bundle.join("tinykv-server.toml"),
            &store_settings(host, zone, &schedulers),
            names,
        )?;
        add_gateway(&bundle, host, &schedulers, &cluster_ca, &["scheduler"])?;
        let mut servers = "store, gateway";
        if schedulers.contains(&address(host, 2379)) {
            copy(&bundle, "etcd-", ETCD_CA, &etcd_ca.store(&[host.to_owned()], now)?)?;
            update(
                &bundle.join(SCHEDULER_FILE),
                &scheduler_settings(host, &schedulers),
                &["join"],
            )?;
            servers = "store, gateway, scheduler";
        }
        rows.push(vec![Cell::Text(bundle.display().to_string()), Cell::Text(servers.to_owned())]);
    }
    // With a list that names only itself, the first scheduler would form a second cluster after the loss of its disk.
    let first = schedulers[0].trim_end_matches(":2379").trim_matches(['[', ']']);
    let bundle = Path::new("bundles").join(first);
    if known.len() == 1 && schedulers.len() > 1 && bundle.exists() {
        update(&bundle.join(SCHEDULER_FILE), &scheduler_settings(first, &schedulers), &["join"])?;
        rows.push(vec![
            Cell::Text(bundle.display().to_string()),
            Cell::Text("changed: install it again".to_owned()),
        ]);
    }
    rows.push(vec![Cell::Text(admin.display().to_string()), Cell::Empty]);
    Ok(Output::Table(Table { columns: &["bundle", "servers"], rows }))
}

fn renew() -> Result<Output> {
    let now = SystemClock.wall();
    let cluster_ca = CertificateAuthority::open(CLUSTER_CA.as_ref())?;
    let etcd_ca = CertificateAuthority::open(ETCD_CA.as_ref())?;
    let entries = fs::read_dir("bundles").map_err(failed("bundles".as_ref()))?;
    let mut bundles: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    bundles.retain(|bundle| bundle.join("certificate.pem").exists());
    bundles.sort();
    let schedulers = known_schedulers();
    for bundle in &bundles {
        let hosts = [bundle.file_name().unwrap_or_default().display().to_string()];
        let files = if hosts == ["admin"] {
            cluster_ca.client("admin", Role::Admin, now)
        } else {
            add_gateway(bundle, &hosts[0], &schedulers, &cluster_ca, &[])?;
            cluster_ca.store(&hosts, now)
        };
        copy(bundle, "", CLUSTER_CA, &files?)?;
        if bundle.join(SCHEDULER_FILE).exists() {
            copy(bundle, "etcd-", ETCD_CA, &etcd_ca.store(&hosts, now)?)?;
        }
    }
    let rows =
        bundles.iter().map(|bundle| vec![Cell::Text(bundle.display().to_string())]).collect();
    Ok(Output::Table(Table { columns: &["renewed"], rows }))
}

fn known_schedulers() -> Vec<String> {
    let list = fs::read_to_string(Path::new("bundles/admin").join(SCHEDULERS)).unwrap_or_default();
    list.split_whitespace().map(str::to_owned).collect()
}

/// Writes the certificate and the settings of a machine's gateway. Existing settings take only the lines of these `names`.
fn add_gateway(
    bundle: &Path,
    host: &str,
    schedulers: &[String],
    ca: &CertificateAuthority,
    names: &[&str],
) -> Result<()> {
    if schedulers.is_empty() {
        return Err(CtlError::failed("bundles/admin/schedulers is missing or empty")
            .hint("list each scheduler there, as in 10.0.0.1:2379"));
    }
    copy(bundle, "gateway-", CLUSTER_CA, &ca.gateway(&[host.to_owned()], SystemClock.wall())?)?;
    let settings = format!(
        "addr = {:?}\nadvertise-host = {host:?}\nscheduler = {:?}\n\n[etcd]\naddr = {:?}\n{}",
        listen_address(host, 2383),
        schedulers.join(","),
        listen_address(host, 2384),
        certificate_section("security", "gateway-"),
    );
    update(&bundle.join(GATEWAY_FILE), &settings, names)
}

/// Writes the Secrets that `packaging/kubernetes.yml` mounts. The pods of one kind share a certificate.
fn write_secrets(
    namespace: &str,
    cluster_ca: &CertificateAuthority,
    etcd_ca: &CertificateAuthority,
) -> Result<Output> {
    let is_plain = |letter: char| matches!(letter, 'a'..='z' | '0'..='9' | '-');
    if namespace.is_empty() || !namespace.chars().all(is_plain) {
        return Err(CtlError::usage("a namespace consists of small letters, digits and dashes"));
    }
    let now = SystemClock.wall();
    let names = |service: &str| {
        [format!("{service}.{namespace}.svc"), format!("*.{service}.{namespace}.svc")]
    };
    // etcd compares the address of a peer with the names in its certificate, and cannot look up a wildcard.
    let schedulers =
        [0, 1, 2].map(|number| format!("scheduler-{number}.scheduler.{namespace}.svc"));
    let secret = |name: &str, ca: &str, files: CertificateFiles| -> Result<Value> {
        let read = |file: &Path| fs::read_to_string(file).map_err(|error| CtlError::system(&error));
        Ok(json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": { "name": name, "namespace": namespace },
            "stringData": {
                "ca.pem": read(&Path::new(ca).join("ca.pem"))?,
                "certificate.pem": read(&files.certificate)?,
                "key.pem": read(&files.key)?,
                SCHEDULERS: schedulers.each_ref().map(|host| address(host, 2379)).join(","),
            },
        }))
    };
    let items = [
        secret("scheduler", CLUSTER_CA, cluster_ca.store(&names("scheduler"), now)?)?,
        secret("etcd", ETCD_CA, etcd_ca.store(&schedulers, now)?)?,
        secret("store", CLUSTER_CA, cluster_ca.store(&names("store"), now)?)?,
        secret("gateway", CLUSTER_CA, cluster_ca.gateway(&names("gateway"), now)?)?,
        secret("admin", CLUSTER_CA, cluster_ca.client("admin", Role::Admin, now)?)?,
    ];
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
    let directory = Path::new("bundles/kubernetes");
    create_private(directory)?;
    let file = directory.join("secrets.json");
    write(&file, &format!("{list:#}\n"))?;
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).map_err(failed(&file))?;
    Ok(Output::Record(vec![("secrets", Cell::Text(file.display().to_string()))]))
}

/// Writes a new file of settings. An existing one may be edited, so it takes only the lines of these `names`.
fn update(file: &Path, new: &str, names: &[&str]) -> Result<()> {
    let mut text = fs::read_to_string(file).unwrap_or_else(|_| new.to_owned());
    for name in names {
        let is_wanted = |line: &&str| line.starts_with(&format!("{name} = "));
        if let Some((old, new)) = text.lines().find(is_wanted).zip(new.lines().find(is_wanted)) {
            text = text.replace(old, new);
        }
    }
    write(file, &text)
}

/// A server cannot listen on a name, so it then listens on all addresses.
fn listen_address(host: &str, port: u16) -> String {
    address(if host.parse::<IpAddr>().is_ok() { host } else { "0.0.0.0" }, port)
}

/// Only etcd has a CA of its own. All servers share the other one's file, so that a rotation cannot miss a copy.
fn file_name(prefix: &str, kind: &str) -> String {
    if kind == "ca" && prefix != "etcd-" {
        "ca.pem".to_owned()
    } else {
        format!("{prefix}{kind}.pem")
    }
}

/// Returns a section of settings that names the files of [`copy`].
fn certificate_section(name: &str, prefix: &str) -> String {
    let line = |kind| format!("{kind} = \"/etc/tinykv/{}\"\n", file_name(prefix, kind));
    format!("\n[{name}]\n{}", ["ca", "certificate", "key"].map(line).concat())
}

fn store_settings(host: &str, zone: &str, schedulers: &[String]) -> String {
    let labels = if zone.is_empty() { String::new() } else { format!("zone={zone}") };
    format!(
        "addr = {:?}\nadvertise-addr = {:?}\nscheduler = {:?}\nlabels = {labels:?}\npath = \"/var/lib/tinykv/store\"\n{}",
        listen_address(host, 20160),
        address(host, 20160),
        schedulers.join(","),
        certificate_section("security", ""),
    )
}

fn scheduler_settings(host: &str, schedulers: &[String]) -> String {
    let url = |address: &str| format!("https://{address}");
    let peer = url(&address(host, 2380));
    let is_first = schedulers[0] == address(host, 2379);
    format!(
        "name = {host:?}\ndata-dir = \"/var/lib/tinykv/scheduler\"\nclient-urls = {:?}\nadvertise-client-urls = {:?}\n\
         peer-urls = {:?}\nadvertise-peer-urls = {peer:?}\ninitial-cluster = {:?}\njoin = {:?}\n{}{}",
        url(&listen_address(host, 2379)),
        url(&address(host, 2379)),
        url(&listen_address(host, 2380)),
        Vec::from_iter(is_first.then(|| format!("{host}={peer}"))),
        schedulers.iter().map(|address| url(address)).collect::<Vec<_>>(),
        certificate_section("etcd", "etcd-"),
        certificate_section("security", ""),
    )
}

/// Copies a certificate, its key and its CA into a bundle, which only the user can enter.
fn copy(bundle: &Path, prefix: &str, ca: &str, files: &CertificateFiles) -> Result<()> {
    create_private(bundle)?;
    let ca: PathBuf = [ca, "ca.pem"].iter().collect();
    for (name, from) in [("ca", &ca), ("certificate", &files.certificate), ("key", &files.key)] {
        fs::copy(from, bundle.join(file_name(prefix, name))).map_err(failed(bundle))?;
    }
    Ok(())
}

fn create_private(directory: &Path) -> Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed(directory))
}

fn write(file: &Path, text: &str) -> Result<()> {
    fs::write(file, text).map_err(failed(file))
}

fn failed(path: &Path) -> impl Fn(io::Error) -> CtlError {
    move |error| CtlError::failed(format!("cannot write {}: {error}", path.display()))
}
