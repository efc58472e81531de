//! `start`, `start-single-replica` and `start-single-node`.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::start_command::SharedFlags;
use kwdb_scale_core::topology::release::{Capabilities, Feature, NEWEST};
use kwdb_scale_core::topology::version::Version;
use kwdb_scale_core::topology::{Address, Locality, StartMode};

use super::args::{Args, BadFlag, Flag, full_address};
use super::{ClientEnv, Output, State, Step};
use crate::model::{Cluster, NodeStart, Phase, Security};

const FLAGS: &[Flag] = &[
    Flag::with_value("listen-addr"),
    Flag::with_value("advertise-addr"),
    Flag::with_value("sql-addr"),
    Flag::with_value("mysql-addr"),
    Flag::with_value("advertise-sql-addr"),
    Flag::with_value("http-addr"),
    Flag::with_value("brpc-addr"),
    Flag::with_value("join").or_short("j"),
    Flag::with_value("store").or_short("s"),
    Flag::with_value("ts-store"),
    Flag::with_value("attrs"),
    Flag::with_value("locality"),
    Flag::with_value("cache"),
    Flag::with_value("max-sql-memory"),
    Flag::with_value("max-offset"),
    Flag::with_value("storage-engine"),
    Flag::with_value("temp-dir"),
    Flag::with_value("external-io-dir"),
    Flag::with_value("max-disk-temp-storage"),
    Flag::with_value("certs-dir"),
    Flag::switch("insecure"),
    Flag::switch("background"),
    Flag::with_value("pid-file"),
    Flag::with_value("listening-url-file"),
    Flag::with_value("cluster-name"),
    Flag::switch("disable-cluster-name-verification"),
    Flag::switch("experimental-dns-srv"),
    Flag::switch("use-raft-store"),
    Flag::with_value("buffer-pool-size"),
    Flag::with_value("thread-pool-size"),
    Flag::with_value("task-queue-size"),
    Flag::with_value("restful-port"),
    Flag::with_value("restful-timeout"),
    Flag::switch("upgrade-complete"),
    Flag::with_value("log-dir"),
    Flag::switch("logtostderr"),
    Flag::switch("no-color"),
    Flag::with_value("vmodule"),
    Flag::switch("help").or_short("h"),
];

/// A parsed start command.
#[derive(Clone, Debug, PartialEq)]
pub struct StartArgs {
    /// The sub-command.
    pub mode: StartMode,
    /// Address that the RPC listener binds (`--listen-addr`).
    pub listen: Address,
    /// Address that other nodes dial (`--advertise-addr`).
    pub advertise: Address,
    /// SQL address, if it differs from the RPC address (`--sql-addr`).
    pub sql: Option<Address>,
    /// The HTTP listener.
    pub http: Address,
    /// The MySQL listener, if there is one.
    pub mysql: Option<Address>,
    /// `--join`.
    pub join: Vec<Address>,
    /// Paths of `--store`.
    pub stores: Vec<String>,
    /// `--locality`.
    pub locality: Option<Locality>,
    /// `--certs-dir`; `None` is `--insecure`.
    pub certs_dir: Option<String>,
    /// `--background`.
    pub background: bool,
    /// `--pid-file`.
    pub pid_file: Option<String>,
}

impl StartArgs {
    /// Parses a command line that begins with the sub-command (`start --insecure …`).
    ///
    /// # Errors
    /// Returns the text that `kwbase` prints after `ERROR: `.
    pub fn parse(words: &[String]) -> Result<Self, String> {
        Self::parse_as(words, NEWEST)
    }

    /// Like [`parse`](Self::parse), but as the given release does. Before V3.0.0 there is no `--brpc-addr`.
    ///
    /// # Errors
    /// Fails like [`parse`](Self::parse).
    pub fn parse_as(words: &[String], release: Version) -> Result<Self, String> {
        let mode = StartMode::from(words.first().map(String::as_str).unwrap_or_default());
        let args = Args::parse(words.get(1..).unwrap_or_default(), &[FLAGS]).map_err(|BadFlag(text)| text)?;
        if let Some(word) = args.words.first() {
            return Err(format!("unknown command \"{word}\" for \"kwbase {mode}\""));
        }
        check_brpc_flag(&args, &mode, release)?;
        if args.get("mysql-addr").is_some() && !Capabilities::of(Some(release)).has(Feature::MysqlAddr) {
            return Err("unknown flag: --mysql-addr".to_owned());
        }

        // An address that lacks its host or port takes it from a related address, or from KWDB's defaults:
        // port 26257 for RPC and SQL, and 8080 for HTTP.
        let listen = full_address(args.get("listen-addr").unwrap_or_default(), "26257");
        let listen_port = listen.port().unwrap_or(26257).to_string();
        let advertise = match args.get("advertise-addr") {
            Some(text) => complete_address(text, listen.host(), &listen_port),
            None => listen.clone(),
        };
        let sql = args.get("advertise-sql-addr").or(args.get("sql-addr"));
        let sql = sql.map(|text| complete_address(text, advertise.host(), "26257"));
        let http = complete_address(args.get("http-addr").unwrap_or_default(), listen.host(), "8080");
        let mysql = args.get("mysql-addr").map(|text| complete_address(text, listen.host(), "3306"));
        let join = args.list("join").iter().map(|text| full_address(text, "26257")).collect();

        Ok(Self {
            mode,
            listen,
            advertise,
            sql,
            http,
            mysql,
            join,
            stores: store_paths(&args),
            locality: args.get("locality").map(Locality::from),
            certs_dir: certs_dir(&args),
            background: args.is_set("background"),
            pid_file: args.get("pid-file").map(str::to_owned),
        })
    }

    /// Returns the value of a flag as the command line has it, without defaults.
    pub(crate) fn flag_value(words: &[String], flag: &str) -> Option<String> {
        let args = Args::parse(words.get(1..)?, &[FLAGS]).ok()?;
        args.get(flag).map(str::to_owned)
    }

    /// Returns the HTTP address that other nodes see. A wildcard host is replaced with the advertised host.
    fn advertised_http(&self) -> Address {
        let is_wildcard = self.http.host().parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        match self.http.port() {
            Some(port) if is_wildcard => Address::new(format!("{}:{port}", self.advertise.host())),
            _ => self.http.clone(),
        }
    }

    /// Returns the parameters for starting this node in the model. `host` distinguishes equal store paths on
    /// different machines, and `ca` names the CA of the certificates.
    pub fn node_start(&self, host: &str, ca: Option<&str>, build: Option<&str>) -> NodeStart {
        let security = match (&self.certs_dir, ca) {
            (None, _) => Security::Insecure,
            (Some(_), ca) => Security::Ca(ca.unwrap_or_default().to_owned()),
        };
        NodeStart {
            address: self.advertise.clone(),
            sql_address: self.sql.clone(),
            http_address: Some(self.advertised_http()),
            locality: self.locality.clone(),
            mode: self.mode.clone(),
            join: self.join.clone(),
            stores: self.stores.iter().map(|path| store_key(host, path)).collect(),
            build: build.map(str::to_owned),
            security,
        }
    }
}

/// Fails if the release does not know `--brpc-addr`, or needs it and has no port for it.
fn check_brpc_flag(args: &Args, mode: &StartMode, release: Version) -> Result<(), String> {
    let has_brpc = Capabilities::of(Some(release)).has(Feature::BrpcAddr);
    let address = args.get("brpc-addr").map(Address::new);
    if !has_brpc && address.is_some() {
        return Err("unknown flag: --brpc-addr".to_owned());
    }

    let port = address.and_then(|address| address.port());
    if has_brpc && *mode != StartMode::SingleNode && port.is_none() {
        return Err("--brpc-addr's port not specified".to_owned());
    }
    Ok(())
}

fn complete_address(text: &str, default_host: &str, default_port: &str) -> Address {
    let given = full_address(text, default_port);
    if text.starts_with(':') || text.is_empty() {
        Address::new(format!("{default_host}:{}", given.port().unwrap_or_default()))
    } else {
        given
    }
}

fn store_paths(args: &Args) -> Vec<String> {
    let specs = args.all("store");
    if specs.is_empty() {
        return vec!["kwbase-data".to_owned()];
    }
    specs.iter().map(|spec| store_path(spec).to_owned()).collect()
}

/// Returns the path in a value of `--store`: its field `path=`, or else its first field.
fn store_path(spec: &str) -> &str {
    let named = spec.split(',').find_map(|field| field.strip_prefix("path="));
    let first = spec.split(',').next().unwrap_or_default();
    named.unwrap_or(first).trim_end_matches('/')
}

/// Returns the certificate directory, or `None` for an insecure node.
fn certs_dir(args: &Args) -> Option<String> {
    if args.is_set("insecure") {
        return None;
    }
    let dir = args.get("certs-dir").unwrap_or("~/.kwbase-certs");
    Some(dir.trim_end_matches('/').to_owned())
}

/// Records in the model a node's attributes and the flags that must match between nodes. `words` begins with
/// the sub-command.
pub(crate) fn register_flags(
    cluster: &mut Cluster,
    address: &Address,
    words: &[String],
) -> Result<(), String> {
    let args = Args::parse(words.get(1..).unwrap_or_default(), &[FLAGS]).map_err(|BadFlag(text)| text)?;
    cluster.set_start_flags(address, shared_flags(&args)?);

    let stores = args.all("store");
    let store_fields = stores.iter().flat_map(|store| store.split(','));
    let store_attributes = store_fields.filter_map(|field| field.strip_prefix("attrs="));
    let node_attributes = args.get("attrs");
    let attribute_lists = store_attributes.chain(node_attributes);
    let attributes: Vec<&str> = attribute_lists.flat_map(|list| list.split(':')).collect();
    if !attributes.is_empty() {
        cluster.set_attributes(address, &attributes);
    }
    Ok(())
}

/// Returns the flags that must match between nodes.
fn shared_flags(args: &Args) -> Result<SharedFlags, String> {
    let mut flags = SharedFlags::default();
    if let Some(text) = args.get("max-offset") {
        flags.max_offset = text.parse().map_err(|_| {
            format!("invalid argument {text:?} for \"--max-offset\" flag: time: invalid duration {text:?}")
        })?;
    }
    flags.cluster_name = args.get("cluster-name").map(str::to_owned);
    flags.disable_cluster_name_verification = args.is_set("disable-cluster-name-verification");
    flags.use_raft_store = args.is_set("use-raft-store");
    Ok(flags)
}

/// Returns the key under which the model knows a store path of a machine.
pub fn store_key(host: &str, path: &str) -> String {
    format!("{host}:{}", path.trim_end_matches('/'))
}

/// Returns the warning that an insecure node prints first.
pub fn insecure_warning(listen: &Address) -> String {
    format!(
        "*\n* WARNING: RUNNING IN INSECURE MODE!\n* \n* - Your cluster is open for any client that can access {}.\n* - Any user, even root, can log in without providing a password.\n* - Any user, connecting as root, can read or write any data in your cluster.\n* - There is no network encryption nor authentication, and thus no confidentiality.\n* \n* Check out how to secure your cluster on KWDB website\n*\n",
        listen.host()
    )
}

/// The message of a node that has finished starting but has not joined a cluster yet.
pub const WAITING: &str = "*\n* INFO: initial startup completed.\n* Node will now attempt to join a running cluster, or wait for `kwbase init`.\n* Client connections will be accepted after this completes successfully.\n* Check the log file(s) for progress. \n*\n";

const NO_CA: &str = "cannot load certificates.\nCheck your certificate settings, set --certs-dir, or use --insecure for insecure clusters.\n\nfailed to start server: problem with CA certificate: not found";

#[derive(Debug)]
pub(crate) struct Starting {
    address: Address,
    ready_at: Timestamp,
    background: bool,
    has_printed_waiting: bool,
}

/// Starts a node in the model, and returns the command's first state. `words` begins with the sub-command.
pub(crate) fn begin(cluster: &mut Cluster, words: &[String], env: &ClientEnv, out: &mut Output) -> State {
    let name = words.first().map(String::as_str).unwrap_or_default();
    let args = match StartArgs::parse_as(words, env.release(cluster)) {
        Ok(args) => args,
        Err(text) => return out.fail(name, &text),
    };
    if let Err(text) = register_flags(cluster, &args.advertise, words) {
        return out.fail(name, &text);
    }

    let certs = args.certs_dir.as_ref().and_then(|dir| env.certs.get(dir));
    let ca = certs.and_then(|certs| certs.ca.clone());
    if args.certs_dir.is_none() {
        out.stderr += &insecure_warning(&args.listen);
    } else if ca.is_none() {
        return out.fail(name, NO_CA);
    }

    match cluster.start_node(args.node_start(&env.host, ca.as_deref(), env.build.as_deref())) {
        Ok(reply) => State::Start(Box::new(Starting {
            address: args.advertise,
            ready_at: reply.ready_at,
            background: args.background,
            has_printed_waiting: false,
        })),
        Err(error) => {
            let text = error.to_string();
            out.fail(name, text.strip_prefix("ERROR: ").unwrap_or(&text))
        }
    }
}

impl Starting {
    /// Follows the started process. The command exits when that does, or with `--background` once it is
    /// ready.
    pub(crate) fn step(&mut self, cluster: &Cluster, out: &mut Output) -> Step {
        let now = cluster.now();
        let next_poll = now + Duration::from_millis(100);
        match cluster.process(&self.address).map(|process| process.phase) {
            Some(Phase::Exited { code, message }) => {
                out.stdout += &message;
                Step::Exit(code)
            }
            Some(Phase::Booting | Phase::Waiting) if now < self.ready_at => {
                Step::At(next_poll.min(self.ready_at))
            }
            // From here on, `--background` returns, even if the node still waits to join. A command in the
            // foreground runs as long as the node does.
            Some(phase) => {
                if phase == Phase::Waiting && !self.has_printed_waiting {
                    self.has_printed_waiting = true;
                    out.stdout += WAITING;
                }
                if self.background { Step::Done } else { Step::Hang }
            }
            // No process has ever run at this address.
            None => Step::Exit(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<StartArgs, String> {
        StartArgs::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn parses_a_real_start_command() {
        let args = parse(
            "start --insecure --store=/data/n4 --listen-addr=127.0.0.1:26260 --http-addr=127.0.0.1:8083 \
             --brpc-addr=127.0.0.1:27260 --join=127.0.0.1:26257,127.0.0.1:26258 --cache=64MiB \
             --max-sql-memory=64MiB --pid-file=/data/n4.pid --background",
        )
        .unwrap();
        // Without `--advertise-addr`, the listen address is advertised.
        assert_eq!(args.advertise.as_str(), "127.0.0.1:26260");
        assert_eq!(args.http.as_str(), "127.0.0.1:8083");
        assert_eq!(args.join.len(), 2, "`--join` is split at its comma");
        assert_eq!(args.stores, ["/data/n4"]);
        assert!(args.background && args.certs_dir.is_none());
    }

    #[test]
    fn rejects_a_missing_brpc_port_and_unknown_flags() {
        assert_eq!(parse("start --insecure").unwrap_err(), "--brpc-addr's port not specified");
        assert!(parse("start --nope").unwrap_err().contains("unknown flag: --nope"));
    }

    #[test]
    fn extracts_paths_from_store_specs() {
        let args = parse("start --brpc-addr=:1 --store=path=/d/1,attrs=ssd --store=/d/2/").unwrap();
        assert_eq!(args.stores, ["/d/1", "/d/2"]);
    }

    #[test]
    fn uses_the_default_certs_dir_without_a_security_flag() {
        let args = parse("start --brpc-addr=:1 --store=/d/1").unwrap();
        assert_eq!(args.certs_dir.as_deref(), Some("~/.kwbase-certs"));
    }
}
