//! Validates the configuration of a host. Each error names the field, the reason and the cure.

use super::host::{HostError, KwbaseHost, Security, StoreSpec};
use crate::host_facts::Owner;
use crate::topology::Address;

impl KwbaseHost {
    /// Checks the whole configuration, and returns its first fault.
    pub fn validate(&self) -> Result<(), HostError> {
        self.check_text("name", self.name.as_str())?;
        self.check_program()?;
        if let Security::Certs { certs_dir } = &self.security {
            self.check_path("security.certs.certs_dir", certs_dir)?;
        }

        self.check_stores()?;
        self.check_addresses()?;
        self.check_start_options()?;
        self.check_extra_flags()?;
        self.check_env()?;
        self.check_owner()?;
        self.check_output_file()
    }

    fn check_program(&self) -> Result<(), HostError> {
        self.check_text("program", &self.program)?;
        if self.program.starts_with('-') {
            return self.reject("program", "starts with '-'", "give the path of kwbase");
        }

        for part in &self.exec_prefix {
            self.check_text("exec_prefix", part)?;
        }
        if asks_for_container_terminal(&self.exec_prefix) {
            return self.reject(
                "exec_prefix",
                "asks for a terminal, and there is none",
                "use -i instead of -it",
            );
        }
        Ok(())
    }

    fn check_stores(&self) -> Result<(), HostError> {
        if self.stores.is_empty() {
            return self.reject(
                "stores",
                "is empty",
                "name at least one directory, such as /var/lib/kaiwudb",
            );
        }
        for spec in &self.stores {
            self.check_store(spec)?;
        }
        for dir in &self.ts_store {
            self.check_store_path("ts_store", dir)?;
        }

        let mut dirs = self.data_directories();
        dirs.sort_unstable();
        for [dir, next] in dirs.array_windows() {
            if dir == next {
                return self.reject(
                    "stores",
                    &format!("'{dir}' is named twice"),
                    "a directory holds one store",
                );
            }
        }
        Ok(())
    }

    fn check_store(&self, spec: &StoreSpec) -> Result<(), HostError> {
        self.check_store_path("stores.path", &spec.path)?;

        for attr in &spec.attrs {
            self.check_text("stores.attrs", attr)?;
            if attr.contains([',', ':', '=']) {
                return self.reject(
                    "stores.attrs",
                    &format!("'{attr}' contains one of , : ="),
                    "write one attribute per item",
                );
            }
        }

        if let Some(size) = &spec.size {
            self.check_text("stores.size", size)?;
            if size.contains([',', '=']) {
                return self.reject(
                    "stores.size",
                    &format!("'{size}' contains one of , ="),
                    "such as 20% or 200GiB",
                );
            }
        }
        Ok(())
    }

    fn check_addresses(&self) -> Result<(), HostError> {
        for (field, address) in [
            ("listen_addr", &self.listen_addr),
            ("advertise_addr", &self.advertise_addr),
            ("sql_addr", &self.sql_addr),
            ("advertise_sql_addr", &self.advertise_sql_addr),
            ("http_addr", &self.http_addr),
            ("brpc_addr", &self.brpc_addr),
        ] {
            let Some(address) = address else { continue };
            if let Err(reason) = check_address(address) {
                return self.reject(field, &reason, "write host:port");
            }
            if field == "brpc_addr" && address.port().is_none() {
                return self.reject(field, "has no port, which kwbase requires", "such as :27257");
            }
        }
        Ok(())
    }

    fn check_start_options(&self) -> Result<(), HostError> {
        for (key, value) in self.locality.iter().flat_map(|l| l.tiers()) {
            self.check_text("locality", key)?;
            self.check_text("locality", value)?;
        }
        for attr in &self.attrs {
            self.check_text("attrs", attr)?;
        }

        for (field, text) in [
            ("cache", &self.cache),
            ("max_sql_memory", &self.max_sql_memory),
            ("max_offset", &self.max_offset),
        ] {
            if let Some(text) = text {
                self.check_text(field, text)?;
            }
        }
        if let Some(file) = &self.pid_file {
            self.check_path("pid_file", file)?;
        }
        Ok(())
    }

    fn check_extra_flags(&self) -> Result<(), HostError> {
        for flag in &self.extra_flags {
            self.check_text("extra_flags", flag)?;

            let before_value = flag.split('=').next().unwrap_or_default();
            let field = format!("extra_flags '{}'", before_value.escape_debug());
            let name = match before_value.strip_prefix("--") {
                Some(name) if flag != "--" => name,
                _ => {
                    return self.reject(
                        &field,
                        "does not start with --",
                        "write each flag as one word: --name=value",
                    );
                }
            };

            if RESERVED_FLAGS.contains(&name) {
                return self.reject(
                    &field,
                    "is set by this library",
                    "use the field of that name, or leave it out",
                );
            }
            if name.contains("password") {
                return self.reject(&field, "would show a secret on the command line", "leave it out");
            }
        }
        Ok(())
    }

    fn check_env(&self) -> Result<(), HostError> {
        for (name, value) in &self.env {
            let field = format!("env '{}'", name.escape_debug());
            if !is_variable_name(name) {
                return self.reject(&field, "is not a valid variable name", "use letters, digits and _");
            }
            if RESERVED_VARIABLES.contains(&name.as_str()) {
                return self.reject(&field, "is set by this library as a flag", "leave it out");
            }
            if value.contains('\0') {
                return self.reject(&field, "contains a NUL byte", "remove it");
            }
        }
        Ok(())
    }

    fn check_owner(&self) -> Result<(), HostError> {
        if let Err([field, reason, cure]) = self.owner.check() {
            return self.reject(&field, &reason, &cure);
        }
        if self.owner == Owner::Pid && !self.exec_prefix.is_empty() {
            let why = "refers to a process on the host itself, but exec_prefix runs kwbase elsewhere";
            return self.reject("owner", why, "name the container as the owner, or leave exec_prefix out");
        }
        Ok(())
    }

    /// Checks the path of the file that receives the output of `kwbase start`.
    fn check_output_file(&self) -> Result<(), HostError> {
        // A node under a service manager needs no such file, because that has its own log.
        if self.output_file.is_none() && !self.owner.is_service() && !self.exec_prefix.is_empty() {
            return self.reject(
                "output_file",
                "has no default with exec_prefix, because the file is written outside the environment \
                 that the prefix enters",
                "name an absolute path on the outer host",
            );
        }

        let output = self.start_output();
        self.check_path("output_file", &output)?;
        if self.exec_prefix.is_empty()
            && self.data_directories().iter().any(|dir| is_inside_directory(&output, dir))
        {
            return self.reject(
                "output_file",
                "is inside a store, which must stay empty",
                "put it beside the store",
            );
        }
        Ok(())
    }

    fn check_text(&self, field: &str, text: &str) -> Result<(), HostError> {
        if text.is_empty() {
            return self.reject(field, "is empty", "leave it out or give a value");
        }
        if text.chars().any(char::is_control) {
            return self.reject(field, "contains a control character", "remove it");
        }
        Ok(())
    }

    /// Checks that a path is absolute and has no `..` and no trailing space.
    fn check_path(&self, field: &str, text: &str) -> Result<(), HostError> {
        self.check_text(field, text)?;
        if !text.starts_with('/') {
            return self.reject(field, &format!("'{text}' is not an absolute path"), "start it with /");
        }
        if text.ends_with(char::is_whitespace) {
            return self.reject(field, &format!("'{text}' ends with a space"), "remove the space");
        }
        if text.split('/').any(|part| part == "..") {
            return self.reject(field, &format!("'{text}' contains .."), "write the intended path");
        }
        Ok(())
    }

    fn check_store_path(&self, field: &str, text: &str) -> Result<(), HostError> {
        self.check_path(field, text)?;
        if text.contains(',') {
            let reason = format!("'{text}' contains a comma, which kwbase treats as the end of the path");
            return self.reject(field, &reason, "use a directory without a comma in its name");
        }
        if text.trim_end_matches('/').is_empty() {
            return self.reject(field, "is the root directory", "name a directory of its own");
        }
        Ok(())
    }

    fn reject(&self, field: &str, reason: &str, cure: &str) -> Result<(), HostError> {
        Err(HostError {
            host: self.name.clone(),
            field: field.to_owned(),
            reason: reason.to_owned(),
            cure: cure.to_owned(),
        })
    }
}

/// Returns `true` for a prefix such as `docker exec -it`.
fn asks_for_container_terminal(exec_prefix: &[String]) -> bool {
    let is_container =
        exec_prefix.first().is_some_and(|program| program.ends_with("docker") || program.ends_with("podman"));
    is_container && exec_prefix.iter().any(|word| matches!(word.as_str(), "-t" | "-it" | "-ti" | "--tty"))
}

fn is_variable_name(name: &str) -> bool {
    !name.is_empty()
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && !name.starts_with(|c: char| c.is_ascii_digit())
}

fn is_inside_directory(file: &str, directory: &str) -> bool {
    file.starts_with(&format!("{}/", directory.trim_end_matches('/')))
}

/// Checks that an address is valid for `--host`, `--join` or a listener.
pub(super) fn check_address(address: &Address) -> Result<(), String> {
    let text = address.as_str();
    if text.is_empty() {
        return Err("is empty".to_owned());
    }
    if text.starts_with('-') {
        return Err(format!("'{}' is not an address", text.escape_debug()));
    }
    if let Some(odd) = text.chars().find(|c| !c.is_ascii_graphic() || *c == ',') {
        return Err(format!("'{}' is not an address: it contains {odd:?}", text.escape_debug()));
    }
    if text.contains("://") {
        return Err(format!("'{text}' is a URL"));
    }

    let Some((host, port)) = text.rsplit_once(':') else { return Ok(()) };
    if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
        return Err(format!("'{text}' has several colons; put an IPv6 address in brackets"));
    }
    if port.parse::<u16>().is_err() {
        return Err(format!("'{text}' has no port number after the colon"));
    }
    Ok(())
}

/// Flags that have a field of their own, or that could prevent the node from joining.
const RESERVED_FLAGS: &[&str] = &[
    "advertise-addr",
    "advertise-host",
    "advertise-port",
    "advertise-sql-addr",
    "attrs",
    "background",
    "brpc-addr",
    "cache",
    "certs-dir",
    "format",
    "host",
    "http-addr",
    "http-host",
    "http-port",
    "insecure",
    "join",
    "listen-addr",
    "locality",
    "max-offset",
    "max-sql-memory",
    "pid-file",
    "port",
    "sql-addr",
    "store",
    "ts-store",
    "url",
    "use-raft-store",
];

/// Variables that would change where a command connects or as whom.
const RESERVED_VARIABLES: &[&str] = &[
    "KWBASE_CERTS_DIR",
    "KWBASE_DATABASE",
    "KWBASE_HOST",
    "KWBASE_INSECURE",
    "KWBASE_PORT",
    "KWBASE_URL",
    "KWBASE_USER",
];
