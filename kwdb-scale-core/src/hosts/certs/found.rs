//! Inspects a certificate archive on its host. The key is neither printed nor transferred.

use super::archive::{FILE_MAX, PACKED_MAX};
use crate::host_facts::x509::Certificate;

/// Returns the shell function `archive`, which inspects the archive at `$1`. It needs `emit` and `bound` of
/// the probe.
///
/// It prints one of `Aabsent`, `Aother` (not a file), `Adenied` and `Atools` (tar or gzip is missing), or
/// else these items:
///
/// * `A` and the listing. Each line has the kind of an entry and the last word of its name. The last line is
///   tar's exit code.
/// * `C` and the certificate in `ca.crt`.
/// * `B` and whether `ca.key` matches it: `yes`, `no`, or `none` if it is not a private key. Omitted if
///   openssl is missing or too old.
///
/// If the user cannot read the archive, the function tries sudo, because `deploy.sh` opens it as root.
///
/// The placeholders in the script get the size limits for the archive and for one of its files.
pub(crate) fn shell_function() -> String {
    SCRIPT.replace("@PACKED@", &(PACKED_MAX + 1).to_string()).replace("@FILE@", &FILE_MAX.to_string())
}

const SCRIPT: &str = include_str!("found.sh");

/// The line for `./` in the listing of an archive.
const DIRECTORY_ENTRY: &str = "d ";
/// The other lines that the listing must have.
const REQUIRED_ENTRIES: [&str; 2] = ["- ca.crt", "- ca.key"];
/// The exit codes of a command that `timeout` has ended.
const TIMEOUT_EXIT_CODES: [&str; 3] = ["124", "137", "143"];
/// Number of entries that an error names.
const MAX_NAMED_ENTRIES: usize = 5;

/// The state of the archive on a host.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) enum ArchiveState {
    #[default]
    Absent,
    /// It could not be inspected.
    Unknown(String),
    /// `deploy.sh join` cannot use it, for example because it has other files too. The text continues a
    /// sentence that begins with its path.
    Unusable(String),
    /// It has only `ca.crt` and `ca.key`. This is the CA's certificate.
    Usable(Box<Certificate>),
}

impl ArchiveState {
    /// Parses the items of [`shell_function`], and ignores others. `A` is the archive's listing or the reason
    /// why there is none, `C` its certificate, and `B` whether its key matches that.
    pub(crate) fn read<'a>(items: impl Iterator<Item = &'a str> + Clone) -> Self {
        let item = |tag| items.clone().find_map(|item| item.strip_prefix(tag));
        let listing = match item('A') {
            None | Some("absent") => return Self::Absent,
            Some("other") => return Self::not_a_ca_archive("it is not a file"),
            Some("denied") => return Self::Unknown("it is not readable".to_owned()),
            Some("tools") => return Self::Unknown("the host has no tar or no gzip".to_owned()),
            Some(listing) => listing,
        };

        let mut entries: Vec<&str> = listing.lines().collect();
        let exit_code = entries.pop().unwrap_or_default();
        if TIMEOUT_EXIT_CODES.contains(&exit_code) {
            return Self::Unknown("unpacking it timed out".to_owned());
        }

        entries.retain(|entry| *entry != DIRECTORY_ENTRY);
        entries.sort_unstable();
        if entries != REQUIRED_ENTRIES {
            return Self::not_a_ca_archive(&describe_entries(&entries));
        }
        if exit_code != "0" {
            return Self::not_a_ca_archive("it is damaged");
        }

        let certificate = match Certificate::from_pem(item('C').unwrap_or_default()) {
            Ok(certificate) => certificate,
            Err(e) => return Self::Unusable(format!("holds an invalid ca.crt: {e}")),
        };
        match item('B') {
            Some("no") => Self::Unusable("holds a ca.key that is not the key of its ca.crt".to_owned()),
            Some("none") => Self::Unusable("holds a ca.key that is not a private key".to_owned()),
            _ => Self::Usable(Box::new(certificate)),
        }
    }

    fn not_a_ca_archive(why: &str) -> Self {
        Self::Unusable(format!("is not an archive of only ca.crt and ca.key: {why}"))
    }
}

fn describe_entries(entries: &[&str]) -> String {
    if entries.is_empty() {
        return "tar finds nothing in it".to_owned();
    }

    let mut names = Vec::new();
    for entry in entries.iter().take(MAX_NAMED_ENTRIES) {
        // The kind of the entry and a space precede its name.
        let name: String = entry.chars().skip(2).take(80).collect();
        names.push(name.escape_debug().to_string());
    }
    format!("it holds {}", names.join(", "))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::fs;
    use std::path::Path;
    use std::process::{Command, Stdio};

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;
    use crate::hosts::probe::COMMON;

    /// Looks like a key, but openssl cannot parse it, so it is neither a match nor a mismatch.
    const KEY: &[u8] = b"-----BEGIN RSA PRIVATE KEY-----
c2VjcmV0
-----END RSA PRIVATE KEY-----
";

    fn certificate() -> Vec<u8> {
        fs::read(format!("{}/tests/data/certs/ca.crt", env!("CARGO_MANIFEST_DIR"))).unwrap()
    }

    /// Creates the certificate and key of a new CA. `None` if openssl is missing.
    fn create_ca(dir: &Path) -> Option<[Vec<u8>; 2]> {
        let crt = dir.join("made.crt");
        let key = dir.join("made.key");
        let made = Command::new("openssl")
            .args([
                "req",
                "-x509",
                "-newkey",
                "rsa:2048",
                "-nodes",
                "-subj",
                "/O=KWDB/CN=KWDB CA",
                "-days",
                "30",
            ])
            .args([OsStr::new("-out"), crt.as_ref(), OsStr::new("-keyout"), key.as_ref()])
            .output();
        assert!(made.is_ok() || std::env::var_os("CI").is_none(), "openssl is not installed");
        let made = made.is_ok_and(|output| output.status.success());
        made.then(|| [crt, key].map(|file| fs::read(file).unwrap()))
    }

    #[test]
    fn an_archive_is_usable_only_with_the_key_of_its_certificate() {
        let dir = std::env::temp_dir().join(format!("kwdb-archive-keys-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let Some([crt, key]) = create_ca(&dir) else {
            eprintln!("not run, because openssl is not installed: whether a key fits its certificate");
            return;
        };
        let [_, key_of_other_ca] = create_ca(&dir).unwrap();
        let file = dir.join("kaiwudb_certs.tar.gz");

        for shell in shells() {
            let inspect_with_key = |key: &[u8]| {
                fs::write(&file, packed(&[("./ca.crt", &crt), ("./ca.key", key)])).unwrap();
                inspect_archive(&shell, file.to_str().unwrap(), REAL_TOOLS)
            };

            let state = inspect_with_key(&key);
            assert!(matches!(state, ArchiveState::Usable(_)), "{shell:?}: {state:?}");

            for (bad_key, reason) in [
                (&key_of_other_ca[..], "a ca.key that is not the key of its ca.crt"),
                (b"", "a ca.key that is not a private key"),
                (b"garbage", "a ca.key that is not a private key"),
            ] {
                let state = inspect_with_key(bad_key);
                let ArchiveState::Unusable(why) = state else { panic!("{shell:?}: {reason}: {state:?}") };
                assert!(why.contains(reason), "{shell:?}: {why}");
            }
        }

        fs::remove_dir_all(&dir).unwrap();
    }

    /// Packs an archive. A name that ends in a slash is a directory.
    fn packed(entries: &[(&str, &[u8])]) -> Vec<u8> {
        let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (name, content) in entries {
            let mut header = tar::Header::new_gnu();
            header.as_gnu_mut().unwrap().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(if name.ends_with('/') {
                tar::EntryType::Directory
            } else {
                tar::EntryType::Regular
            });
            header.set_mode(0o600);
            header.set_size(content.len() as u64);
            header.set_cksum();
            builder.append(&header, *content).unwrap();
        }
        builder.into_inner().unwrap().finish().unwrap()
    }

    /// Returns the command of each shell that is installed.
    fn shells() -> Vec<Vec<&'static str>> {
        let all = [&["sh"][..], &["bash", "--posix"], &["busybox", "sh"]];
        let there = |words: &&&[&str]| {
            let mut probe = Command::new(words[0]);
            probe.args(&words[1..]).args(["-c", "true"]).stderr(Stdio::null());
            probe.status().is_ok_and(|s| s.success())
        };
        crate::testing::property::sweep(all.iter().filter(there)).map(|words| words.to_vec()).collect()
    }

    /// The `overrides` that replace no tool.
    const REAL_TOOLS: &str = "";
    const WITHOUT_GZIP: &str = r#"command() { [ "$2" != gzip ]; }
"#;
    /// `bound` is the script's time limit, and 124 the exit code of `timeout`.
    const TAR_TIMES_OUT: &str = r#"tar() { sleep 9; }
bound() { if [ "$1" = tar ]; then (exit 124); else "$@"; fi; }
"#;

    /// Inspects the archive at `path`, and asserts that the key is not printed. `overrides` defines shell
    /// functions that replace the tools.
    fn inspect_archive(shell: &[&str], path: &str, overrides: &str) -> ArchiveState {
        let script = format!("{COMMON}{overrides}{}archive \"$1\"", shell_function());
        let output =
            Command::new(shell[0]).args(&shell[1..]).args(["-c", &script, "sh", path]).output().unwrap();
        assert!(output.stderr.is_empty(), "{shell:?}: {}", String::from_utf8_lossy(&output.stderr));
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(!stdout.contains("c2VjcmV0"), "{shell:?} printed the content of `KEY`: {stdout}");
        ArchiveState::read(stdout.split_terminator('\0'))
    }

    #[test]
    #[ignore = "slow"]
    fn an_archive_is_usable_only_if_it_is_intact_and_has_exactly_ca_crt_and_ca_key() {
        let dir = std::env::temp_dir().join(format!("kwdb-archive-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let file = dir.join("kaiwudb_certs.tar.gz");
        let path = file.to_str().unwrap();

        for shell in shells() {
            assert_eq!(inspect_archive(&shell, path, REAL_TOOLS), ArchiveState::Absent, "{shell:?}");

            assert_archives_of_the_two_files_are_usable(&shell, path);
            assert_other_archives_are_unusable(&shell, path);
            assert_state_is_unknown_if_a_tool_fails(&shell, path);
            fs::remove_file(path).unwrap();

            assert_fifo_is_unusable(&shell, path);
            fs::remove_file(path).unwrap();
        }

        fs::remove_dir_all(&dir).unwrap();
    }

    fn intact_archive() -> Vec<u8> {
        packed(&[("./ca.key", KEY), ("./ca.crt", &certificate())])
    }

    fn assert_archives_of_the_two_files_are_usable(shell: &[&str], path: &str) {
        let ca = certificate();
        let ca_with_key = [&ca[..], KEY].concat();

        for good in [
            intact_archive(),
            packed(&[("ca.crt", &ca), ("ca.key", KEY)]),
            packed(&[("./", b""), ("./ca.crt", &ca), ("./ca.key", KEY)]),
            // `inspect_archive` asserts that the key is not printed, even if it is inside `ca.crt`.
            packed(&[("ca.crt", &ca_with_key), ("ca.key", KEY)]),
        ] {
            fs::write(path, good).unwrap();
            let ArchiveState::Usable(found_ca) = inspect_archive(shell, path, REAL_TOOLS) else {
                panic!("{shell:?}: a good archive must be usable")
            };
            assert_eq!(*found_ca, Certificate::from_pem(&String::from_utf8_lossy(&ca)).unwrap(), "{shell:?}");
        }
    }

    fn assert_other_archives_are_unusable(shell: &[&str], path: &str) {
        let ca = certificate();
        let whole = intact_archive();
        let truncated_length = whole.len() - 40;
        // `long` has five large files of scrambled bytes, and `many` has 400 empty files.
        let noise: Vec<u8> =
            (0..60_000_u32).flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
        let long: Vec<(&str, &[u8])> =
            vec![("ca.crt", &noise), ("ca.key", &noise), ("a", &noise), ("b", &noise), ("c", &noise)];
        let many: Vec<(String, &[u8])> = (0..400).map(|n| (format!("file-{n}"), &b""[..])).collect();
        let many: Vec<(&str, &[u8])> = many.iter().map(|(name, content)| (name.as_str(), *content)).collect();

        // Each case has a bad archive, and a part of the reason why it is unusable.
        for (bad, words) in [
            (b"garbage".to_vec(), "tar finds nothing"),
            (Vec::new(), "tar finds nothing"),
            (whole[..truncated_length].to_vec(), "only ca.crt and ca.key"),
            (packed(&[("ca.crt", &ca)]), "it holds ca.crt"),
            (packed(&[("ca.crt", &ca), ("ca.key", KEY), ("node.crt", &ca)]), "ca.crt, ca.key, node.crt"),
            (packed(&[("../ca.crt", &ca), ("ca.key", KEY)]), "only ca.crt and ca.key"),
            (packed(&[("ca.crt", KEY), ("ca.key", KEY)]), "an invalid ca.crt"),
            (packed(&[("ca.crt", b""), ("ca.key", KEY)]), "an invalid ca.crt"),
            (packed(&long), "only ca.crt and ca.key"),
            (packed(&many), "file-0"),
        ] {
            fs::write(path, &bad).unwrap();
            match inspect_archive(shell, path, REAL_TOOLS) {
                ArchiveState::Unusable(why) => assert!(why.contains(words), "{shell:?}: {words}: {why}"),
                other => panic!("{shell:?}: {words}: {other:?}"),
            }
        }
    }

    fn assert_state_is_unknown_if_a_tool_fails(shell: &[&str], path: &str) {
        fs::write(path, intact_archive()).unwrap();

        for (overrides, words) in [(WITHOUT_GZIP, "no tar or no gzip"), (TAR_TIMES_OUT, "timed out")] {
            match inspect_archive(shell, path, overrides) {
                ArchiveState::Unknown(why) => assert!(why.contains(words), "{shell:?}: {words}: {why}"),
                other => panic!("{shell:?}: {words}: {other:?}"),
            }
        }
    }

    /// A FIFO without a writer would block a reader.
    fn assert_fifo_is_unusable(shell: &[&str], path: &str) {
        let made = Command::new("mkfifo").arg(path).status().unwrap();
        assert!(made.success());

        let state = inspect_archive(shell, path, REAL_TOOLS);

        assert!(matches!(state, ArchiveState::Unusable(why) if why.contains("not a file")));
    }

    #[test]
    fn the_state_of_an_unreadable_archive_is_unknown() {
        // In a script's reply, the item that begins with `A` describes the archive.
        let state = ArchiveState::read(["Adenied"].into_iter());

        assert_eq!(state, ArchiveState::Unknown("it is not readable".to_owned()));
    }

    #[test]
    fn an_archive_that_the_reply_does_not_mention_is_absent() {
        let items_about_other_things = ["S+", "E"];
        assert_eq!(ArchiveState::read(items_about_other_things.into_iter()), ArchiveState::Absent);
    }
}
