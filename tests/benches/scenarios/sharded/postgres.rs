//! The bank in PostgreSQL, with a primary and two standbys. As in TinyKV, a commit waits until two of the three servers have
//! synced it. The clients are those of `pgbench`.

use std::ffi::OsStr;
use std::io::{Error, Result};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bench::process::start;
use bench::system::tinykv::INITIAL_MONEY;
use bench::wait::INTERVAL;
use launcher::{Process, reserve_address};
use tempfile::TempDir;

use super::super::context::{self, Context};
use super::super::growth::host::execute;

/// Debian has a directory here for each major version.
const VERSIONS: &str = "/usr/lib/postgresql";

/// PostgreSQL does not run as root, so root uses this user and group.
const NOBODY: u32 = 65534;

/// The transfer of the workload `bank`: two reads and two writes, under snapshot isolation.
const TRANSFER: &str = r"
\set from random(0, :accounts - 1)
\set to (:from + random(1, :accounts - 1)) % :accounts
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT balance AS has FROM accounts WHERE id = :from \gset
SELECT balance AS gets FROM accounts WHERE id = :to \gset
\set amount least(random(0, 9), :has)
\set has :has - :amount
\set gets :gets + :amount
UPDATE accounts SET balance = :has WHERE id = :from;
UPDATE accounts SET balance = :gets WHERE id = :to;
COMMIT;
";

/// Three running servers.
pub(super) struct Postgres {
    binaries: PathBuf,
    primary: SocketAddr,
    accounts: u64,
    servers: Vec<Process>,
    home: TempDir,
}

impl Postgres {
    /// Starts the newest installed version, and creates the accounts. Returns `None` if PostgreSQL is not installed.
    pub(super) async fn start(
        context: &Context<'_>,
        accounts: u64,
    ) -> context::Result<Option<Self>> {
        let versions = std::fs::read_dir(VERSIONS).into_iter().flatten().flatten();
        let installed = versions.map(|version| version.path().join("bin"));
        let Some(binaries) = installed.filter(|it| it.join("pgbench").exists()).max() else {
            return Ok(None);
        };
        let home = TempDir::new()?;
        if rustix::process::geteuid().is_root() {
            std::os::unix::fs::chown(home.path(), Some(NOBODY), Some(NOBODY))?;
        }
        std::fs::write(home.path().join("transfer.sql"), TRANSFER)?;
        let primary = reserve_address()?;
        let mut postgres = Postgres { binaries, primary, accounts, servers: Vec::new(), home };

        execute(postgres.command("initdb").args(["--username=bank", "--auth=trust", "primary"]))?;
        postgres.serve("primary", primary)?;
        let responds = async || postgres.query("SELECT 1").ok();
        context.wait_for(INTERVAL, "PostgreSQL to start", responds).await?;
        for standby in ["standby1", "standby2"] {
            let options = ["--write-recovery-conf", "--checkpoint=fast", "--pgdata", standby];
            execute(postgres.command("pg_basebackup").args(options))?;
            postgres.serve(standby, reserve_address()?)?;
        }
        let streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
        let has_standbys = async || postgres.query(streaming).ok().filter(|count| count == "2");
        context.wait_for(INTERVAL, "the standbys of PostgreSQL", has_standbys).await?;

        postgres.query("CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint NOT NULL)")?;
        let ids = format!("generate_series(0, {accounts} - 1)");
        postgres.query(&format!("INSERT INTO accounts SELECT {ids}, {INITIAL_MONEY}"))?;
        Ok(Some(postgres))
    }

    /// Returns the name and the major version.
    pub(super) fn name(&self) -> String {
        let version = self.binaries.parent().and_then(Path::file_name).and_then(OsStr::to_str);
        format!("PostgreSQL {}", version.unwrap_or_default())
    }

    /// Returns the transfers per second. Fails if money has appeared or vanished.
    pub(super) fn transfer(&self, clients: u32, length: Duration) -> Result<f64> {
        let mut pgbench = self.command("pgbench");
        pgbench.args(["--file=transfer.sql", "--protocol=prepared", "--no-vacuum"]);
        // A transfer is retried after each conflict.
        pgbench.arg("--max-tries=0");
        pgbench.arg(format!("--client={clients}"));
        pgbench.arg(format!("--time={}", length.as_secs().max(1)));
        pgbench.arg(format!("--define=accounts={}", self.accounts));
        let report = execute(&mut pgbench)?;

        let total = self.query("SELECT sum(balance) FROM accounts")?;
        if total != (self.accounts * INITIAL_MONEY).to_string() {
            return Err(Error::other(format!("the bank in PostgreSQL has {total}")));
        }
        let line = report.lines().find_map(|line| line.strip_prefix("tps = "));
        let rate = line.and_then(|line| line.split(' ').next()?.parse().ok());
        rate.ok_or_else(|| Error::other(format!("pgbench has printed no rate: {report}")))
    }

    fn serve(&mut self, directory: &str, address: SocketAddr) -> Result<()> {
        let mut server = self.command("postgres");
        server.args(["-D", directory, "--unix_socket_directories="]);
        server.arg(format!("--listen_addresses={}", address.ip()));
        server.arg(format!("--port={}", address.port()));
        server.arg("--synchronous_standby_names=ANY 1 (*)");
        self.servers.push(start(&mut server)?);
        Ok(())
    }

    fn query(&self, sql: &str) -> Result<String> {
        let options = ["--no-psqlrc", "--tuples-only", "--command", sql];
        Ok(execute(self.command("psql").args(options))?.trim().to_owned())
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.binaries.join(program));
        command.current_dir(self.home.path()).env_clear();
        command.env("PGHOST", self.primary.ip().to_string());
        command.env("PGPORT", self.primary.port().to_string());
        command.envs([("PGUSER", "bank"), ("PGDATABASE", "postgres")]);
        if rustix::process::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }
}

impl Drop for Postgres {
    /// A killed server would leave its shared memory behind.
    fn drop(&mut self) {
        for server in &mut self.servers {
            if server.exit_status().is_none() {
                server.terminate();
                server.wait();
            }
        }
    }
}
