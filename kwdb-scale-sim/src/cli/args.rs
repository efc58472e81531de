//! Parses a `kwbase` command line as cobra does: flags and positional arguments in any order, `--flag=value`
//! or `--flag value`.

use std::collections::BTreeMap;

use kwdb_scale_core::topology::Address;

#[derive(Clone, Debug, Default)]
pub(crate) struct Args {
    /// Values by flag name, in order; booleans have `true` or `false`.
    flags: BTreeMap<&'static str, Vec<String>>,
    /// Positional arguments.
    pub(crate) words: Vec<String>,
}

/// A parse error, holding the text that follows `ERROR: `.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct BadFlag(pub(crate) String);

/// A flag that a command accepts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flag {
    name: &'static str,
    short: Option<&'static str>,
    takes_value: bool,
}

impl Flag {
    pub(crate) const fn with_value(name: &'static str) -> Self {
        Self { name, short: None, takes_value: true }
    }

    pub(crate) const fn switch(name: &'static str) -> Self {
        Self { name, short: None, takes_value: false }
    }

    pub(crate) const fn or_short(self, letter: &'static str) -> Self {
        Self { short: Some(letter), ..self }
    }

    fn find(written: &str, known: &[&[Self]]) -> Result<Self, BadFlag> {
        let mut flags = known.iter().flat_map(|group| group.iter().copied());
        if let Some(long) = written.strip_prefix("--") {
            let found = flags.find(|flag| flag.name == long);
            return found.ok_or_else(|| BadFlag(format!("unknown flag: {written}")));
        }

        let short = written.strip_prefix('-').unwrap_or(written);
        flags.find(|flag| flag.short == Some(short)).ok_or_else(|| {
            let letter: String = short.chars().take(1).collect();
            BadFlag(format!("unknown shorthand flag: '{letter}' in {written}"))
        })
    }

    /// Fails if a switch has a value other than `true` or `false`. `--logtostderr` also takes a severity.
    fn check_value(self, value: &str) -> Result<(), BadFlag> {
        let name = self.name;
        if self.takes_value || matches!(value, "true" | "false") || name == "logtostderr" {
            return Ok(());
        }
        Err(BadFlag(format!(
            "invalid argument \"{value}\" for \"--{name}\" flag: strconv.ParseBool: parsing \"{value}\": invalid syntax"
        )))
    }
}

/// Flags of every client command.
pub(crate) const CLIENT: &[Flag] = &[
    Flag::with_value("host"),
    Flag::with_value("port").or_short("p"),
    Flag::switch("insecure"),
    Flag::with_value("certs-dir"),
    Flag::with_value("cert-principal-map"),
    Flag::with_value("url"),
    Flag::with_value("cluster-name"),
    Flag::switch("disable-cluster-name-verification"),
    Flag::switch("logtostderr"),
    Flag::switch("no-color"),
    Flag::with_value("vmodule"),
    Flag::switch("help").or_short("h"),
];

impl Args {
    /// Parses the arguments that follow the command's name.
    pub(crate) fn parse(words: &[String], known: &[&[Flag]]) -> Result<Self, BadFlag> {
        let mut args = Self::default();
        let mut rest = words.iter();
        let mut flags_have_ended = false;
        while let Some(word) = rest.next() {
            if flags_have_ended || !word.starts_with('-') || word == "-" {
                args.words.push(word.clone());
                continue;
            }
            if word == "--" {
                flags_have_ended = true;
                continue;
            }

            let (name, attached_value) = match word.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (word.as_str(), None),
            };
            let flag = Flag::find(name, known)?;

            let value = match attached_value {
                Some(value) => value,
                None if flag.takes_value => match rest.next() {
                    Some(next_word) => next_word.as_str(),
                    None => return Err(BadFlag(format!("flag needs an argument: {name}"))),
                },
                None => "true",
            };
            flag.check_value(value)?;
            args.flags.entry(flag.name).or_default().push(value.to_owned());
        }
        Ok(args)
    }

    /// The last value of a flag.
    pub(crate) fn get(&self, flag: &str) -> Option<&str> {
        self.flags.get(flag).and_then(|values| values.last()).map(String::as_str)
    }

    /// All values of a flag, lists split at commas.
    pub(crate) fn list(&self, flag: &str) -> Vec<String> {
        let values = self.flags.get(flag).map(Vec::as_slice).unwrap_or_default();
        values
            .iter()
            .flat_map(|value| value.split(','))
            .filter(|value| !value.is_empty())
            .map(str::to_owned)
            .collect()
    }

    /// Returns all values of a flag, without splitting them.
    pub(crate) fn all(&self, flag: &str) -> Vec<String> {
        self.flags.get(flag).cloned().unwrap_or_default()
    }

    pub(crate) fn is_set(&self, flag: &str) -> bool {
        self.get(flag).is_some_and(|value| value != "false")
    }
}

/// Completes `host:port` with KWDB's defaults.
pub(crate) fn full_address(text: &str, default_port: &str) -> Address {
    let bare = text.trim();
    let (host, port) = match bare.rsplit_once(':') {
        // The colons of an IPv6 address without brackets do not begin a port.
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, port),
        _ => (bare, ""),
    };
    let host = if host.is_empty() { "localhost" } else { host };
    let port = if port.is_empty() { default_port } else { port };
    Address::new(format!("{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Args, BadFlag> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Args::parse(&words, &[CLIENT, &[Flag::with_value("wait")]])
    }

    #[test]
    fn accepts_flags_and_arguments_in_any_order() {
        let args = parse("4 --insecure 5 --host 127.0.0.1:1 --wait=none -- -6").unwrap();
        assert_eq!(args.words, ["4", "5", "-6"]);
        assert!(args.is_set("insecure"));
        assert!(!args.is_set("help"));
        assert_eq!(args.get("host"), Some("127.0.0.1:1"));
        assert_eq!(args.get("wait"), Some("none"));
    }

    #[test]
    fn reports_unknown_and_malformed_flags() {
        assert_eq!(parse("--nope").unwrap_err().0, "unknown flag: --nope");
        assert_eq!(parse("--host").unwrap_err().0, "flag needs an argument: --host");
        assert!(parse("--insecure=maybe").unwrap_err().0.starts_with(r#"invalid argument "maybe""#));
    }

    #[test]
    fn fills_in_default_host_and_port() {
        let default_port = "26257";
        assert_eq!(full_address("", default_port).as_str(), "localhost:26257");
        assert_eq!(full_address("h", default_port).as_str(), "h:26257");
        assert_eq!(full_address(":1", default_port).as_str(), "localhost:1");
        assert_eq!(full_address("[::1]:5", default_port).as_str(), "[::1]:5");
    }
}
