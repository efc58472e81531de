//! The parser of `kwbase start` command lines.

use std::collections::BTreeSet;

use crate::topology::{Address, PORT, StartMode, advertised, join_address, with_port};

/// Flags that do not take the next word as their value.
const SWITCHES: [&str; 14] = [
    "background",
    "disable-cluster-name-verification",
    "experimental-dns-srv",
    "external-io-disable-http",
    "external-io-disable-implicit-credentials",
    "help",
    "insecure",
    "logtostderr",
    "no-color",
    "no-redirect-stderr",
    "tlcp",
    "unencrypted-localhost-http",
    "upgrade-complete",
    "use-raft-store",
];

/// The flags for addresses, each with the older flags that set only its host and only its port
/// (cli/flags.go).
const OLD_ADDRESS_FLAGS: [[&str; 3]; 3] = [
    ["listen-addr", "host", "port"],
    ["advertise-addr", "advertise-host", "advertise-port"],
    ["http-addr", "http-host", "http-port"],
];

/// A parsed start command.
///
/// Does not implement `Debug`, because values of flags may be secrets.
#[derive(Clone)]
pub(crate) struct Arguments {
    /// File name of the program.
    program: String,
    /// The subcommand.
    pub(crate) mode: Option<StartMode>,
    /// Long names and values, in order. A switch without a value has the value `true`.
    pub(crate) flags: Vec<(String, String)>,
    /// `true` if a word outside of the flags is an unexpanded variable, which may stand for more flags.
    pub(crate) has_variables: bool,
}

impl Arguments {
    /// Parses the words of a command. Words before the program belong to wrappers such as `sudo`, and are
    /// skipped.
    pub(crate) fn parse<S: AsRef<str>>(words: &[S]) -> Self {
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        let program = program_index(&words);
        let mut parsed = Self {
            program: words.get(program).map(|word| file_name(word)).unwrap_or_default().to_owned(),
            mode: None,
            flags: Vec::new(),
            has_variables: false,
        };

        let mut rest = words.iter().copied().skip(program + 1).take_while(|word| *word != "--").peekable();
        while let Some(word) = rest.next() {
            let Some((name, value)) = parse_flag(word) else {
                parsed.mode = parsed.mode.or_else(|| parse_mode(word));
                // A variable or a command substitution may expand to more flags.
                parsed.has_variables |= word.starts_with(['$', '`']);
                continue;
            };

            // Without `=`, the value is the next word, unless the flag is a known switch. A word with `--` is
            // never a value, so that a switch of a newer release does not swallow the flag after it.
            let is_switch = SWITCHES.contains(&name);
            let value = match value {
                None if !is_switch => rest.next_if(|next| !next.starts_with("--")),
                attached => attached,
            };
            parsed.flags.push((name.to_owned(), value.unwrap_or("true").to_owned()));
        }
        parsed
    }

    /// Returns `true` if the program is kwbase itself, or has the file name of the configured `program`.
    pub(crate) fn runs(&self, program: &str) -> bool {
        is_kwbase(&self.program) || self.program == file_name(program)
    }

    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.flags.iter().filter(move |(flag, _)| flag == name).map(|(_, value)| value.as_str())
    }

    /// Returns the value of a flag. If the flag is repeated, the last value counts.
    pub(crate) fn get<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.all(name).last()
    }

    /// Returns `true` if a switch is on, in any spelling that Go's `strconv.ParseBool` accepts.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        matches!(self.get(name), Some("true" | "True" | "TRUE" | "t" | "T" | "1"))
    }

    /// Returns the path of each `--store`, without a trailing slash.
    pub(crate) fn stores(&self) -> impl Iterator<Item = &str> {
        self.all("store")
            .filter_map(|store| store_field(store, "path"))
            .map(|path| path.trim_end_matches('/'))
    }

    /// Returns the path and the `size` of each store that has one.
    pub(crate) fn store_sizes(&self) -> impl Iterator<Item = (&str, &str)> {
        self.all("store").filter_map(|store| store_field(store, "path").zip(store_field(store, "size")))
    }

    /// Returns the attributes of each store, together with those of the node. Without `--store` there is one
    /// default store.
    pub(crate) fn attributes(&self) -> Vec<BTreeSet<String>> {
        let with_node = |of_store: Option<&str>| {
            let all = self.get("attrs").into_iter().chain(of_store).flat_map(|list| list.split(':'));
            all.filter(|attribute| !attribute.is_empty()).map(str::to_owned).collect()
        };
        let stores: Vec<_> = self.all("store").map(|store| with_node(store_field(store, "attrs"))).collect();
        if stores.is_empty() { vec![with_node(None)] } else { stores }
    }

    /// Rewrites kwbase's older address flags as the current ones. For example, `--host=a --port=1` becomes
    /// `--listen-addr=a:1`.
    pub(crate) fn without_old_flags(mut self) -> Self {
        for names @ [current, old_host, old_port] in OLD_ADDRESS_FLAGS {
            let has_old_flag = self.get(old_host).is_some() || self.get(old_port).is_some();
            if !has_old_flag {
                continue;
            }

            // An old flag overrides its part of the address in the current flag.
            let address = Address::new(self.get(current).unwrap_or_default());
            let (current_host, _) = with_port(&address);
            let host = self.get(old_host).map_or(current_host, str::to_owned);
            let port = self.get(old_port).and_then(|port| port.parse().ok()).or(address.port());
            let value = match port {
                Some(port) => join_address(&host, port).to_string(),
                None => host,
            };

            self.flags.retain(|(name, _)| !names.contains(&name.as_str()));
            self.flags.push((current.to_owned(), value));
        }
        self
    }

    /// Returns the address that the node advertises, or `None` if no flag names its host.
    pub(crate) fn address(&self) -> Option<Address> {
        let [advertise, listen] = self.address_flags();
        advertised(advertise.as_ref(), listen.as_ref())
    }

    /// Returns the address that the node advertises if no flag names its host (base/addr_validation.go).
    pub(crate) fn default_address(&self, machine_name: &str) -> Address {
        let port = self.address_flags().iter().flatten().find_map(Address::port);
        join_address(machine_name, port.unwrap_or(PORT))
    }

    /// Returns `--advertise-addr` and `--listen-addr`, with older flags such as `--host` merged in.
    fn address_flags(&self) -> [Option<Address>; 2] {
        let current = self.clone().without_old_flags();
        ["advertise-addr", "listen-addr"].map(|name| current.get(name).map(Address::new))
    }
}

fn parse_mode(word: &str) -> Option<StartMode> {
    [StartMode::MultiReplica, StartMode::SingleReplica, StartMode::SingleNode]
        .into_iter()
        .find(|mode| mode.as_str() == word)
}

/// Finds the program: the last kwbase before the subcommand, or else the word just before the subcommand.
fn program_index(words: &[&str]) -> usize {
    let subcommand = words.iter().rposition(|word| parse_mode(word).is_some());
    let before = words.get(..subcommand.unwrap_or(words.len())).unwrap_or_default();
    let kwbase = before.iter().rposition(|word| is_kwbase(word));
    kwbase.unwrap_or_else(|| subcommand.unwrap_or(0).saturating_sub(1))
}

pub(super) fn is_kwbase(word: &str) -> bool {
    !word.starts_with('-') && file_name(word).starts_with("kwbase")
}

pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns the long name of a flag, and its value if the word contains one.
fn parse_flag(word: &str) -> Option<(&str, Option<&str>)> {
    if let Some(long) = word.strip_prefix("--") {
        return Some(long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value))));
    }

    let (short, value) = word.split_at_checked(2)?;
    let name = match short {
        "-s" => "store",
        "-j" => "join",
        "-p" => "port",
        _ => return None,
    };
    let value = value.strip_prefix('=').unwrap_or(value);
    Some((name, (!value.is_empty()).then_some(value)))
}

/// Returns a field of a `--store` value such as `path=/data,attrs=ssd`. A field without a name is the path.
pub(crate) fn store_field<'a>(store: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = store.split(',').map(|field| field.split_once('=').unwrap_or(("path", field)));
    fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Arguments {
        Arguments::parse(&line.split(' ').collect::<Vec<_>>())
    }

    /// `--attrs` applies to every store of the node, and `attrs=` in a `--store` to that store only.
    #[test]
    fn each_store_has_its_own_attributes_and_the_nodes() {
        let attributes_by_store = |line| {
            Vec::from_iter(parse(line).attributes().into_iter().map(|all| Vec::from_iter(all).join(" ")))
        };
        assert_eq!(
            attributes_by_store("kwbase start --attrs gpu:x --store=path=/a,attrs=ssd:fast -s /b"),
            ["fast gpu ssd x", "gpu x"]
        );
        assert_eq!(attributes_by_store("kwbase start"), [""], "the default store has no attributes");
    }

    #[test]
    fn every_spelling_of_a_store_is_read() {
        for flag in [
            "--store=/d",
            "--store /d/",
            "-s /d",
            "-s/d",
            "-s=/d",
            "--store=path=/d,size=1GiB",
            "-sattrs=ssd,/d",
        ] {
            assert_eq!(parse(&format!("kwbase start {flag}")).stores().collect::<Vec<_>>(), ["/d"], "{flag}");
        }
    }

    #[test]
    fn store_in_memory_has_no_path() {
        // The second flag only begins like `--store`, so its value is no store either.
        let without_path = parse("kwbase start --store=type=mem,size=1GiB --store-encryption=/d");
        assert_eq!(without_path.stores().count(), 0);
    }

    #[test]
    fn flags_of_wrapper_programs_are_ignored() {
        let parsed =
            parse("docker run --cluster-name x kwdb/kwdb ./kwbase --cache 1GiB start-single-replica");
        assert_eq!(parsed.flags, [("cache".to_owned(), "1GiB".to_owned())]);
        assert_eq!(parsed.mode, Some(StartMode::SingleReplica));

        let renamed_kwbase = parse("sudo --user db /opt/server start");
        assert_eq!(renamed_kwbase.flags, []);
    }

    #[test]
    fn flag_value_start_is_not_taken_for_the_subcommand() {
        let parsed = parse("kwbase start --cluster-name start");
        assert_eq!(parsed.get("cluster-name"), Some("start"));
    }

    #[test]
    fn an_unknown_switch_does_not_consume_the_next_flag() {
        let parsed = parse("kwbase start --new-switch --max-offset 1s");
        assert_eq!(parsed.get("max-offset"), Some("1s"));
    }

    #[test]
    fn boolean_values_are_read_as_kwbase_reads_them() {
        let parsed = parse("kwbase start --insecure=0 --use-raft-store=T");
        assert!(!parsed.is_set("insecure"), "kwbase reads `0` as false");
        assert!(parsed.is_set("use-raft-store"), "kwbase reads `T` as true");
    }

    #[test]
    fn only_a_standalone_variable_may_expand_to_more_flags() {
        assert!(parse("kwbase start --insecure $MORE").has_variables);
        assert!(!parse("kwbase start --cache $SIZE --advertise-addr=$(hostname)").has_variables);
    }
}
