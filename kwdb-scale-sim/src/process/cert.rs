//! `kwbase cert`, which works only on local files and so does not use the model.
//!
//! Messages, the order of checks, file modes and lifetimes are those of KWDB V3.2.1.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::host_facts::x509::Certificate;

use super::print;
use crate::certs::{Authority, CA_HOURS, CERT_HOURS, Key};
use crate::cli::args::{Args, BadFlag, CLIENT, Flag};

const CREATE_FLAGS: &[Flag] = &[
    Flag::with_value("ca-key"),
    Flag::with_value("lifetime"),
    Flag::with_value("key-size"),
    Flag::switch("overwrite"),
    Flag::switch("allow-ca-key-reuse"),
    Flag::switch("also-generate-pkcs8-key"),
];

/// Runs `kwbase cert …` and returns the exit code. `args` begins with `cert`.
pub(super) fn main(args: &[String]) -> i32 {
    let reply = run_command(args);
    print(&reply.stdout, &reply.stderr);
    reply.code
}

struct Reply {
    stdout: String,
    stderr: String,
    code: i32,
}

impl Reply {
    fn success(stdout: String) -> Self {
        Self { stdout, stderr: String::new(), code: 0 }
    }

    fn failure(stderr: String) -> Self {
        Self { stdout: String::new(), stderr, code: 1 }
    }
}

fn run_command(args: &[String]) -> Reply {
    let sub_command = args.get(1).map(String::as_str).unwrap_or_default();
    let Some(help) = help_text(sub_command) else {
        let overview = include_str!("../cli/help/cert.txt");
        if matches!(sub_command, "--help" | "-h") {
            return Reply::success(overview.to_owned());
        }
        let usage = usage_of(overview);
        return Reply::failure(format!(
            "{usage}ERROR: unknown sub-command: \"{sub_command}\"\nFailed running \"cert\"\n"
        ));
    };

    let name = format!("cert {sub_command}");
    let args = match Args::parse(args.get(2..).unwrap_or_default(), &[CLIENT, CREATE_FLAGS]) {
        Ok(args) => args,
        Err(BadFlag(text)) => {
            let usage = usage_of(help);
            return Reply::failure(format!("{usage}\nERROR: {text}\nFailed running \"{name}\"\n"));
        }
    };
    if args.is_set("help") {
        return Reply::success(help.to_owned());
    }

    let command = CertCommand { args };
    match command.run(sub_command, &name) {
        Ok(stdout) => Reply::success(stdout),
        Err(text) => Reply::failure(format!("ERROR: {text}\nFailed running \"{name}\"\n")),
    }
}

fn usage_of(help: &str) -> String {
    help.split_once("Usage:").map_or(String::new(), |(_, usage)| format!("Usage:{usage}"))
}

fn help_text(sub_command: &str) -> Option<&'static str> {
    Some(match sub_command {
        "create-ca" => include_str!("../cli/help/cert_create_ca.txt"),
        "create-client-ca" => include_str!("../cli/help/cert_create_client_ca.txt"),
        "create-node" => include_str!("../cli/help/cert_create_node.txt"),
        "create-client" => include_str!("../cli/help/cert_create_client.txt"),
        "list" => include_str!("../cli/help/cert_list.txt"),
        _ => return None,
    })
}

struct CertCommand {
    args: Args,
}

impl CertCommand {
    /// Runs the sub-command, and returns its standard output or its error. `name` is its full name.
    fn run(&self, sub_command: &str, name: &str) -> Result<String, String> {
        let words: Vec<&str> = self.args.words.iter().map(String::as_str).collect();
        let takes_arguments = matches!(sub_command, "create-node" | "create-client");
        if !takes_arguments && let Some(word) = words.first() {
            return Err(format!("unknown command \"{word}\" for \"kwbase {name}\""));
        }

        match sub_command {
            "create-ca" => self
                .create_ca("ca.crt", "CA")
                .map_err(|error| format!("failed to generate CA cert and key: {error}")),
            "create-client-ca" => self
                .create_ca("ca-client.crt", "client CA")
                .map_err(|error| format!("failed to generate client CA cert and key: {error}")),
            "create-node" if words.is_empty() => {
                Err("create-node requires at least one host name or address, none was specified".to_owned())
            }
            "create-node" => self
                .create_node(&words)
                .map_err(|error| format!("failed to generate node certificate and key: {error}")),
            "create-client" => match words.as_slice() {
                [user] => self
                    .create_client(&user.to_lowercase())
                    .map_err(|error| format!("failed to generate client certificate and key: {error}")),
                other => Err(format!("accepts 1 arg(s), received {}", other.len())),
            },
            // The caller has rejected unknown sub-commands, so this is `list`.
            _ => self.list(),
        }
    }

    fn certs_dir(&self) -> String {
        if let Some(dir) = self.args.get("certs-dir") {
            return dir.to_owned();
        }
        if let Ok(dir) = std::env::var("KWBASE_CERTS_DIR") {
            return dir;
        }
        std::env::home_dir().map(|home| home.join(".kwbase-certs").display().to_string()).unwrap_or_default()
    }

    fn ca_key_path(&self) -> Result<String, String> {
        let given = self.args.get("ca-key").map(str::to_owned);
        let path = given.or_else(|| std::env::var("KWBASE_CA_KEY").ok()).unwrap_or_default();
        if path.is_empty() { Err("the path to the CA key is required".to_owned()) } else { Ok(path) }
    }

    fn lifetime(&self, default_hours: u64) -> Result<Duration, String> {
        let default_lifetime = Duration::from_secs(default_hours * 3600);
        let Some(text) = self.args.get("lifetime") else { return Ok(default_lifetime) };
        let span: Result<jiff::SignedDuration, _> = text.parse();
        span.map(|span| span.unsigned_abs()).map_err(|_| {
            format!("invalid argument \"{text}\" for \"--lifetime\" flag: time: invalid duration \"{text}\"")
        })
    }

    fn new_key(&self) -> Result<Key, String> {
        let bits = self.args.get("key-size").and_then(|text| text.parse().ok()).unwrap_or(2048);
        Key::new(bits).map_err(|error| error.to_string())
    }

    fn write(&self, path: &str, mode: u32, content: &[u8]) -> Result<(), String> {
        let mut options = fs::OpenOptions::new();
        options.write(true).mode(mode);
        if self.args.is_set("overwrite") {
            options.create(true).truncate(true);
        } else {
            options.create_new(true);
        }
        let written = options.open(path).and_then(|mut file| file.write_all(content));
        written.map_err(|error| format!("open {path}: {}", go_error_text(&error)))
    }

    /// Writes a new CA certificate to `file`, and returns the command's output, which is empty. `label` names
    /// the CA in errors.
    fn create_ca(&self, file: &str, label: &str) -> Result<String, String> {
        let key_path = self.ca_key_path()?;
        let dir = self.certs_dir();
        if fs::metadata(&dir).is_err() {
            let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
            made.map_err(|error| format!("mkdir {dir}: {}", go_error_text(&error)))?;
        }
        self.check_keys_are_private()?;

        let key = self.load_or_create_ca_key(&key_path, label)?;
        let (_, certificate) =
            Authority::new(&key, self.lifetime(CA_HOURS)?).map_err(|error| error.to_string())?;

        let path = format!("{dir}/{file}");
        // Keep any older certificate in the file, after the new one.
        let older = fs::read_to_string(&path).unwrap_or_default();
        self.write(&path, 0o644, format!("{certificate}{older}").as_bytes())
            .map_err(|error| format!("could not write {label} certificate file {path}: {error}"))?;
        Ok(String::new())
    }

    fn load_or_create_ca_key(&self, path: &str, label: &str) -> Result<Key, String> {
        if fs::metadata(path).is_ok() {
            if !self.args.is_set("allow-ca-key-reuse") {
                return Err(format!("CA key {path} exists, but key reuse is disabled"));
            }
            return Key::read(Path::new(path))
                .map_err(|error| format!("could not load CA key {path}: {error}"));
        }

        let key = self.new_key()?;
        let pem = key.pkcs1_pem().map_err(|error| error.to_string())?;
        self.write(path, 0o600, pem.as_bytes())
            .map_err(|error| format!("could not write {label} key to file {path}: {error}"))?;
        Ok(key)
    }

    /// Loads the CA. Fails if it expires before `lifetime` has passed. `what` names the new certificate in
    /// that error.
    fn load_authority(&self, what: &str, lifetime: Duration) -> Result<Authority, String> {
        let key_path = self.ca_key_path()?;
        let ca_path = format!("{}/ca.crt", self.certs_dir());
        let (authority, certificate) = read_ca(&ca_path, &key_path)
            .map_err(|why| format!("error loading CA certificate {ca_path} and key {key_path}: {why}"))?;

        let left = certificate.not_after.duration_since(Timestamp::now()).unsigned_abs();
        if left < lifetime {
            return Err(format!(
                "error creating {what} and key: CA lifetime is {:.6}h, shorter than the requested {:.6}h. Renew CA \
                 certificate, or rerun with --lifetime={}h for a shorter duration.",
                left.as_secs_f64() / 3600.0,
                lifetime.as_secs_f64() / 3600.0,
                left.as_secs() / 3600
            ));
        }
        Ok(authority)
    }

    /// Writes `node.crt` and `node.key` for these hosts. Returns the command's output, which is empty.
    fn create_node(&self, hosts: &[&str]) -> Result<String, String> {
        // A missing `--ca-key` is reported before any other problem.
        self.ca_key_path()?;
        self.check_keys_are_private()?;

        let what = "node server certificate";
        let lifetime = self.lifetime(CERT_HOURS)?;
        let authority = self.load_authority(what, lifetime)?;
        let key = self.new_key()?;
        let certificate = authority.issue_node(&key, hosts, lifetime).map_err(|error| error.to_string())?;

        let path = format!("{}/node.crt", self.certs_dir());
        let key_path = format!("{}/node.key", self.certs_dir());
        self.write_certificate(what, &path, &certificate)?;
        self.write_key("node", &key_path, &key)?;
        Ok(String::new())
    }

    /// Writes a user's certificate and key. Returns the command's output, which is empty.
    fn create_client(&self, user: &str) -> Result<String, String> {
        // A missing `--ca-key` is reported before any other problem.
        self.ca_key_path()?;
        if !is_valid_user_name(user) {
            return Err(format!(
                "username \"{user}\" invalid\nSQLSTATE: 42602\nHINT: Usernames are case insensitive, must start with a \
                 letter, digit or underscore, may contain letters, digits, dashes, periods, or underscores, and must \
                 not exceed 63 characters."
            ));
        }
        self.check_keys_are_private()?;

        let what = "client certificate";
        let lifetime = self.lifetime(CERT_HOURS)?;
        let authority = self.load_authority(what, lifetime)?;
        let key = self.new_key()?;
        let certificate = authority.issue_client(&key, user, lifetime).map_err(|error| error.to_string())?;

        let base = format!("{}/client.{user}", self.certs_dir());
        let path = format!("{base}.crt");
        let key_path = format!("{base}.key");
        self.write_certificate(what, &path, &certificate)?;
        self.write_key("client", &key_path, &key)?;
        if self.args.is_set("also-generate-pkcs8-key") {
            let pk8 = format!("{key_path}.pk8");
            let der = key.pkcs8_der().map_err(|error| error.to_string())?;
            self.write(&pk8, 0o600, &der)
                .map_err(|error| format!("error writing client PKCS8 key to {pk8}: {error}"))?;
        }
        Ok(String::new())
    }

    fn write_certificate(&self, what: &str, path: &str, certificate: &str) -> Result<(), String> {
        self.write(path, 0o644, certificate.as_bytes())
            .map_err(|error| format!("error writing {what} to {path}: {error}"))
    }

    fn write_key(&self, owner: &str, path: &str, key: &Key) -> Result<(), String> {
        let pem = key.pkcs1_pem().map_err(|error| error.to_string())?;
        self.write(path, 0o600, pem.as_bytes())
            .map_err(|error| format!("error writing {owner} key to {path}: {error}"))
    }

    /// Fails if group or others have access to any key. Every real command checks this when it loads the
    /// directory.
    fn check_keys_are_private(&self) -> Result<(), String> {
        for (certificate, key) in self.certificate_and_key_paths() {
            let Ok(meta) = fs::metadata(&key) else { continue };
            let mode = meta.permissions().mode() & 0o777;
            if fs::metadata(&certificate).is_ok() && mode & 0o077 != 0 {
                return Err(format!(
                    "key file {key} has permissions {}, exceeds -rwx------",
                    go_mode_text(mode)
                ));
            }
        }
        Ok(())
    }

    /// Returns the paths of certificate and key for the node, then for each client in order of name.
    fn certificate_and_key_paths(&self) -> Vec<(String, String)> {
        let dir = self.certs_dir();
        let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
        let mut names: Vec<String> = entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter_map(|name| name.strip_suffix(".crt").map(str::to_owned))
            .filter(|name| name == "node" || name.starts_with("client."))
            .collect();
        names.sort_by_key(|name| (name != "node", name.clone()));
        names.into_iter().map(|name| (format!("{dir}/{name}.crt"), format!("{dir}/{name}.key"))).collect()
    }

    fn list(&self) -> Result<String, String> {
        let dir = self.certs_dir();
        self.check_keys_are_private().map_err(|error| format!("cannot load certificates: {error}"))?;

        let mut text = format!(
            "Certificate directory: {dir}\nUsage\tCertificate File\tKey File\tExpires\tNotes\tError\n"
        );
        // The CA is listed without a key.
        let ca = [(format!("{dir}/ca.crt"), String::new())];
        for (path, key) in ca.into_iter().chain(self.certificate_and_key_paths()) {
            if let Ok(pem) = fs::read_to_string(&path) {
                text += &listing_line(&path, &key, &pem);
            }
        }
        Ok(text)
    }
}

fn read_ca(ca_path: &str, key_path: &str) -> Result<(Authority, Certificate), String> {
    let ca_text = read_file(ca_path)?;
    if !read_file(key_path)?.contains("PRIVATE KEY-----") {
        return Err(
            "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input".to_owned()
        );
    }

    let key = Key::read(Path::new(key_path)).map_err(|error| error.to_string())?;
    let certificate = Certificate::from_pem(&ca_text).map_err(|error| error.to_string())?;
    let authority = Authority::load(&key, Path::new(ca_path)).map_err(|error| error.to_string())?;
    if !authority.is_key_of(Path::new(ca_path)).unwrap_or(false) {
        return Err("tls: private key does not match public key".to_owned());
    }
    Ok((authority, certificate))
}

fn read_file(path: &str) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("open {path}: {}", go_error_text(&error)))
}

fn is_valid_user_name(user: &str) -> bool {
    let mut characters = user.chars();
    let first_is_valid = characters.next().is_some_and(|c| c.is_alphanumeric() || c == '_');
    let rest_is_valid = characters.all(|c| c.is_alphanumeric() || "-_.".contains(c));
    first_is_valid && rest_is_valid && user.len() <= 63
}

fn listing_line(path: &str, key_path: &str, pem: &str) -> String {
    const EMPTY: &str = "\"\"";

    let file = file_name(path);
    let key_file = if fs::metadata(key_path).is_ok() { file_name(key_path) } else { EMPTY };
    let user = file.strip_prefix("client.").and_then(|rest| rest.strip_suffix(".crt"));

    let (usage, notes) = match (file, user) {
        ("ca.crt", _) => ("CA", format!("num certs: {}", pem.matches("-----BEGIN").count())),
        (_, Some(user)) => ("Client", format!("user: {user}")),
        _ => ("Node", format!("addresses: {}", certified_hosts(pem).join(","))),
    };
    let (expires, error) = match Certificate::from_pem(pem) {
        Ok(certificate) => (certificate.not_after.strftime("%Y/%m/%d").to_string(), EMPTY.to_owned()),
        Err(error) => (EMPTY.to_owned(), error.to_string()),
    };
    format!("{usage}\t{file}\t{key_file}\t{expires}\t{notes}\t{error}\n")
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

fn certified_hosts(pem: &str) -> Vec<String> {
    let mut hosts = Certificate::from_pem(pem).map(|certificate| certificate.names).unwrap_or_default();
    hosts.sort_by_key(|host| host.parse::<std::net::IpAddr>().is_ok());
    hosts
}

/// Formats a file mode as Go does, such as `-rw-r-----` for 0o640.
fn go_mode_text(mode: u32) -> String {
    let letters = "rwxrwxrwx".chars().enumerate();
    let text: String =
        letters.map(|(index, letter)| if mode & (0o400 >> index) != 0 { letter } else { '-' }).collect();
    format!("-{text}")
}

/// Formats an OS error as Go does.
fn go_error_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AlreadyExists => "file exists".to_owned(),
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Commands with the exit code and error message recorded from V3.2.1. Each runs in the state that the
    /// earlier ones left.
    const RECORDED: &[(&str, i32, &str)] = &[
        (
            "create-ca --certs-dir=c",
            1,
            "failed to generate CA cert and key: the path to the CA key is required",
        ),
        ("create-ca --certs-dir=c --ca-key=c/ca.key", 0, ""),
        (
            "create-ca --certs-dir=c --ca-key=c/ca.key",
            1,
            "failed to generate CA cert and key: CA key c/ca.key exists, but key reuse is disabled",
        ),
        (
            "create-ca --certs-dir=c --ca-key=c/ca.key --allow-ca-key-reuse",
            1,
            "failed to generate CA cert and key: could not write CA certificate file c/ca.crt: open c/ca.crt: file exists",
        ),
        ("create-ca --certs-dir=d --ca-key=c/ca.key --allow-ca-key-reuse", 0, ""),
        (
            "create-node --certs-dir=c --ca-key=c/ca.key",
            1,
            "create-node requires at least one host name or address, none was specified",
        ),
        ("create-node --certs-dir=c --ca-key=c/ca.key a.example.com 10.0.0.1 localhost ::1", 0, ""),
        (
            "create-node --certs-dir=c --ca-key=c/ca.key a",
            1,
            "failed to generate node certificate and key: error writing node server certificate to c/node.crt: open \
             c/node.crt: file exists",
        ),
        (
            "create-node --certs-dir=c --ca-key=c/none.key --overwrite a",
            1,
            "failed to generate node certificate and key: error loading CA certificate c/ca.crt and key c/none.key: open \
             c/none.key: no such file or directory",
        ),
        (
            "create-node --certs-dir=none --ca-key=c/ca.key a",
            1,
            "failed to generate node certificate and key: error loading CA certificate none/ca.crt and key c/ca.key: open \
             none/ca.crt: no such file or directory",
        ),
        ("create-node --nope", 1, "unknown flag: --nope"),
        ("create-client --certs-dir=c --ca-key=c/ca.key", 1, "accepts 1 arg(s), received 0"),
        ("create-client root --certs-dir=c --ca-key=c/ca.key", 0, ""),
        (
            "create-client root --certs-dir=c --ca-key=c/ca.key",
            1,
            "failed to generate client certificate and key: error writing client certificate to c/client.root.crt: open \
             c/client.root.crt: file exists",
        ),
        ("create-client root --certs-dir=c --ca-key=c/ca.key --overwrite --also-generate-pkcs8-key", 0, ""),
        (
            "create-client Root/.. --certs-dir=c --ca-key=c/ca.key",
            1,
            r#"failed to generate client certificate and key: username "root/.." invalid"#,
        ),
        ("list --certs-dir=c", 0, ""),
        ("list --certs-dir=none", 0, ""),
        ("list x", 1, r#"unknown command "x" for "kwbase cert list""#),
        ("bogus", 1, r#"unknown sub-command: "bogus""#),
    ];

    /// Replays a recorded session of `kwbase cert` that creates a CA, a node certificate and a client
    /// certificate. Exit codes, errors and files must match. With `KWDB_SCALE_KWBASE` set, a real kwbase
    /// replays it too.
    #[test]
    fn cert_commands_behave_like_those_of_kwbase() {
        let tmp = tempfile::tempdir().unwrap();
        let root = tmp.path().join("simulated").display().to_string();
        assert_replay_matches_recording(&root, run_command);
        assert_file_modes_and_issuer(&root);
        assert_list_refuses_a_key_that_the_group_can_read(&root);

        if let Some(kwbase) = std::env::var_os("KWDB_SCALE_KWBASE") {
            let root = tmp.path().join("real").display().to_string();
            assert_replay_matches_recording(&root, |args| run_real(Path::new(&kwbase), args));
            assert_file_modes_and_issuer(&root);
        }
    }

    fn assert_list_refuses_a_key_that_the_group_can_read(root: &str) {
        fs::set_permissions(format!("{root}/c/node.key"), fs::Permissions::from_mode(0o640)).unwrap();
        let refused = run_command(&args_in(root, "list --certs-dir=c"));
        assert!(refused.stderr.contains("node.key has permissions -rw-r-----, exceeds -rwx------"));
    }

    /// Splits a command line, and puts its directories `c`, `d` and `none` under `root`.
    fn args_in(root: &str, line: &str) -> Vec<String> {
        let mut args = vec!["cert".to_owned()];
        for word in line.split(' ') {
            let mut arg = word.to_owned();
            for dir in ["c", "d", "none"] {
                arg = arg.replace(&format!("={dir}"), &format!("={root}/{dir}"));
            }
            args.push(arg);
        }
        args
    }

    fn run_real(kwbase: &Path, args: &[String]) -> Reply {
        let output = Command::new(kwbase).args(args).output().unwrap();
        Reply {
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
            code: output.status.code().unwrap(),
        }
    }

    fn assert_replay_matches_recording(root: &str, run: impl Fn(&[String]) -> Reply) {
        fs::create_dir(root).unwrap();
        let mut listed = String::new();

        for (line, expected_code, expected_error) in RECORDED {
            let reply = run(&args_in(root, line));
            let error =
                reply.stderr.lines().find_map(|line| line.strip_prefix("ERROR: ")).unwrap_or_default();
            let error = error.replace(&format!("{root}/"), "");
            assert_eq!((reply.code, error.as_str()), (*expected_code, *expected_error), "{line} in {root}");

            if line.starts_with("list --certs-dir=c") {
                listed = reply.stdout;
            }
        }
        assert_lists_ca_node_and_client(&listed);
    }

    fn assert_lists_ca_node_and_client(listed: &str) {
        let lines: Vec<&str> = listed.lines().collect();
        assert_eq!(lines[1], "Usage\tCertificate File\tKey File\tExpires\tNotes\tError");
        assert!(lines[2].starts_with("CA\tca.crt\t\"\"\t") && lines[2].ends_with("\tnum certs: 1\t\"\""));
        assert!(lines[3].starts_with("Node\tnode.crt\tnode.key\t"), "{listed}");
        assert!(lines[3].ends_with("\taddresses: a.example.com,localhost,10.0.0.1,::1\t\"\""), "{listed}");
        assert!(lines[4].starts_with("Client\tclient.root.crt\tclient.root.key\t"), "{listed}");
    }

    fn assert_file_modes_and_issuer(root: &str) {
        for (file, mode) in
            [("ca.crt", 0o644), ("ca.key", 0o600), ("node.key", 0o600), ("client.root.key.pk8", 0o600)]
        {
            let found = fs::metadata(format!("{root}/c/{file}")).unwrap().permissions().mode();
            assert_eq!(found & 0o777, mode, "{file} in {root}");
        }
        assert_eq!(fs::metadata(format!("{root}/c")).unwrap().permissions().mode() & 0o777, 0o700);

        let read = |file: &str| {
            Certificate::from_pem(&fs::read_to_string(format!("{root}/c/{file}")).unwrap()).unwrap()
        };
        assert!(read("node.crt").names_as_issuer(&read("ca.crt")));
    }

    #[test]
    fn refuses_to_sign_beyond_the_ca_lifetime() {
        let tmp = tempfile::tempdir().unwrap();
        let root = tmp.path().display().to_string();
        let run = |line: &str| run_command(&args_in(&root, line));
        assert_eq!(run("create-ca --certs-dir=c --ca-key=c/ca.key --lifetime=100h").code, 0);

        // The certificate for the host `a` would last five years by default. The CA has just under 100 hours
        // left, so the error suggests 99.
        let outlives_ca = run("create-node --certs-dir=c --ca-key=c/ca.key a");
        assert_eq!(outlives_ca.code, 1);
        assert!(outlives_ca.stderr.contains("CA lifetime is 99.99"), "{}", outlives_ca.stderr);
        assert!(outlives_ca.stderr.contains("--lifetime=99h"), "{}", outlives_ca.stderr);
        assert_eq!(run("create-node --certs-dir=c --ca-key=c/ca.key --lifetime=99h a").code, 0);
    }

    #[test]
    fn refuses_to_sign_with_the_key_of_another_ca() {
        let tmp = tempfile::tempdir().unwrap();
        let root = tmp.path().display().to_string();
        let run = |line: &str| run_command(&args_in(&root, line));
        assert_eq!(run("create-ca --certs-dir=c --ca-key=c/ca.key --lifetime=100h").code, 0);

        // The key of a second CA, in `d`, does not fit the certificate of the first, in `c`.
        assert_eq!(run("create-ca --certs-dir=d --ca-key=d/ca.key").code, 0);
        let wrong_key = run("create-client --certs-dir=c --ca-key=d/ca.key root");
        assert_eq!(wrong_key.code, 1);
        assert!(wrong_key.stderr.contains("private key does not match public key"), "{}", wrong_key.stderr);
    }
}
