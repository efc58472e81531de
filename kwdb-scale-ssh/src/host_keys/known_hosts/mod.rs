//! Parses known_hosts files by the rules of OpenSSH (sshd(8), "SSH_KNOWN_HOSTS FILE FORMAT").
//!
//! Only [`read`] does I/O. `tests.rs` compares the matching with `ssh-keygen -F`.

use std::fmt;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hmac::{Hmac, KeyInit, Mac};
use russh::keys::ssh_key::known_hosts::HostPatterns;
use russh::keys::ssh_key::public::KeyData;
use russh::keys::{Algorithm, Certificate, PublicKey};
use sha1::Sha1;

use crate::local;

/// If a pattern is longer than OpenSSH's buffer, the whole pattern list fails to match.
const LONGEST_PATTERN: usize = 1022;
/// Length of an HMAC-SHA1. OpenSSH requires the same length for the salt.
const HASH_BYTES: usize = 20;

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Place {
    pub(crate) file: Arc<Path>,
    /// Line number, starting at 1.
    pub(crate) line: usize,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file.display(), self.line)
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Marker {
    None,
    CertAuthority,
    Revoked,
}

/// A line that matches the host being looked up.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) place: Place,
    pub(crate) marker: Marker,
    pub(crate) key: HostKey,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct HostKey {
    /// The key, or the key inside the certificate.
    pub(crate) data: KeyData,
    /// Set for a certificate. On a `@revoked` or `@cert-authority` line, OpenSSH uses the key inside it. On a
    /// plain line, it counts as a host key that never matches.
    pub(crate) certificate: bool,
}

impl HostKey {
    /// Parses OpenSSH's format: type, base64 and an optional comment.
    fn parse(line: &str) -> Option<Self> {
        match PublicKey::from_openssh(line) {
            Ok(key) => Some(Self { data: key.into(), certificate: false }),
            Err(_) => {
                let certificate = Certificate::from_openssh(line).ok()?;
                Some(Self { data: certificate.public_key().clone(), certificate: true })
            }
        }
    }

    fn is_bare_key(&self, key: &KeyData) -> bool {
        !self.certificate && self.data == *key
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct KnownKeys {
    pub(crate) entries: Vec<Entry>,
    /// The first `@revoked` line whose key cannot be parsed. If there is one, no key of the host can be
    /// trusted.
    pub(crate) unreadable: Option<Place>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum KeyStatus {
    Trusted,
    /// The files have only other keys for the host. This is the location of the first.
    Changed(Place),
    Revoked(Place),
    /// The files have no key of the host.
    Unknown,
}

impl KnownKeys {
    /// Adds the lines of `text`, the content of `file`, that match `name` (see [`lookup_name`]).
    ///
    /// Skips the lines that OpenSSH skips: comments, unknown markers, and invalid or unknown keys. A
    /// `@revoked` line with an invalid key is recorded in `unreadable` instead.
    pub(crate) fn add(&mut self, file: &Path, text: &str, name: &str) {
        let file: Arc<Path> = file.into();
        for (index, line) in text.split('\n').enumerate() {
            let place = Place { file: Arc::clone(&file), line: index + 1 };
            if let Some(fields) = LineFields::parse(line)
                && matches(fields.hosts, name)
            {
                match fields.key() {
                    Some(key) => self.entries.push(Entry { place, marker: fields.marker, key }),
                    None if fields.marker == Marker::Revoked => {
                        self.unreadable.get_or_insert(place);
                    }
                    None => {
                        tracing::debug!(%place, "a line with an unreadable or unknown host key was skipped")
                    }
                }
            }
        }
    }

    /// Marks the keys in `text`, the content of `file`, as revoked. Each line holds a public key or
    /// certificate. Fails with the number of the first invalid line, because that revocation could not be
    /// enforced.
    pub(crate) fn revoke(&mut self, file: &Path, text: &str) -> Result<(), usize> {
        let file: Arc<Path> = file.into();
        for (index, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let key = HostKey::parse(line).ok_or(index + 1)?;
            let place = Place { file: Arc::clone(&file), line: index + 1 };
            self.entries.push(Entry { place, marker: Marker::Revoked, key });
        }
        Ok(())
    }

    /// Says whether a host key is revoked or trusted. Otherwise it is `Changed` if known_hosts lists another
    /// key for the host, and `Unknown` if it lists none.
    pub(crate) fn verdict_on(&self, key: &KeyData) -> KeyStatus {
        if let Some(place) = self.revocation_of(key) {
            return KeyStatus::Revoked(place.clone());
        }
        // Unmarked entries are the host's ordinary keys, without `@revoked` or `@cert-authority`.
        if self.unmarked_entries().any(|entry| entry.key.is_bare_key(key)) {
            return KeyStatus::Trusted;
        }
        match self.unmarked_entries().next() {
            Some(other) => KeyStatus::Changed(other.place.clone()),
            None => KeyStatus::Unknown,
        }
    }

    fn unmarked_entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| entry.marker == Marker::None)
    }

    /// Returns the line that revokes `key` or a certificate for it.
    pub(crate) fn revocation_of(&self, key: &KeyData) -> Option<&Place> {
        self.entries.iter().find(|e| e.marker == Marker::Revoked && &e.key.data == key).map(|e| &e.place)
    }

    pub(crate) fn is_authority(&self, key: &KeyData) -> bool {
        self.authorities().any(|known| known == key)
    }

    pub(crate) fn authorities(&self) -> impl Iterator<Item = &KeyData> {
        self.entries.iter().filter(|e| e.marker == Marker::CertAuthority).map(|e| &e.key.data)
    }

    /// Returns the types of the host's plain keys, so that the server can be asked for those first.
    pub(crate) fn algorithms(&self) -> impl Iterator<Item = Algorithm> {
        let plain = self.unmarked_entries().filter(|e| !e.key.certificate);
        plain.map(|e| e.key.data.algorithm())
    }
}

/// Returns the name to look up: the host in lower case, or `[host]:port` if the port is not 22.
pub(crate) fn lookup_name(host: &str, port: u16) -> String {
    let host = host.to_ascii_lowercase();
    if port == 22 { host } else { format!("[{host}]:{port}") }
}

/// Formats a known_hosts line as OpenSSH does. `hashed` corresponds to `HashKnownHosts yes`.
pub(crate) fn format_line(name: &str, hashed: bool, key: &KeyData) -> Option<String> {
    let key = PublicKey::new(key.clone(), "").to_openssh().ok()?;
    let name = if hashed { hash_host_name(name)? } else { name.to_owned() };
    Some(format!("{name} {}\n", key.trim_end()))
}

/// Hashes a host name into the form `|1|salt|hash`.
fn hash_host_name(name: &str) -> Option<String> {
    // The salt only has to differ between lines, so the randomly seeded hashers of the standard library are
    // enough.
    let words = (0..3).flat_map(|_| RandomState::new().build_hasher().finish().to_be_bytes());
    let salt: Vec<u8> = words.take(HASH_BYTES).collect();
    let mac = Hmac::<Sha1>::new_from_slice(&salt).ok()?.chain_update(name).finalize();
    Some(HostPatterns::HashedName { salt, hash: mac.into_bytes().into() }.to_string())
}

/// Reads the entries for `name`. As in OpenSSH, a missing file counts as empty.
pub(crate) fn read(files: &[PathBuf], name: &str) -> Result<KnownKeys, (PathBuf, std::io::Error)> {
    let mut known = KnownKeys::default();
    for file in files {
        match local::read(file) {
            Ok(bytes) => known.add(file, &String::from_utf8_lossy(&bytes), name),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
            Err(e) => return Err((file.clone(), e)),
        }
    }
    Ok(known)
}

struct LineFields<'a> {
    marker: Marker,
    hosts: &'a str,
    rest: &'a str,
}

impl<'a> LineFields<'a> {
    /// Splits a line of the form `[@marker] hosts key`. Returns `None` for a blank line, a comment or an
    /// unknown marker.
    fn parse(line: &'a str) -> Option<Self> {
        let line = line.trim_end_matches('\r').trim_start_matches(BLANKS);
        if line.is_empty() || line.starts_with('#') {
            return None;
        }

        let (marker, line) = split_marker(line)?;
        let (hosts, rest) = line.split_once(BLANKS).unwrap_or((line, ""));
        (!hosts.is_empty()).then_some(Self { marker, hosts, rest })
    }

    fn key(&self) -> Option<HostKey> {
        let mut words = self.rest.split(BLANKS).filter(|word| !word.is_empty());
        let kind = words.next()?;
        let base64 = words.next()?;
        HostKey::parse(&format!("{kind} {base64}"))
    }
}

const BLANKS: [char; 2] = [' ', '\t'];

/// Splits off a line's leading `@marker`, if it has one. Returns `None` for an unknown marker.
fn split_marker(line: &str) -> Option<(Marker, &str)> {
    if !line.starts_with('@') {
        return Some((Marker::None, line));
    }

    let (word, rest) = line.split_once(BLANKS)?;
    let marker = match word {
        "@cert-authority" => Marker::CertAuthority,
        "@revoked" => Marker::Revoked,
        _ => return None,
    };
    Some((marker, rest.trim_start_matches(BLANKS)))
}

fn matches(hosts: &str, name: &str) -> bool {
    if hosts.starts_with('|') { matches_hash(hosts, name) } else { matches_patterns(hosts, name) }
}

/// Returns `true` if `hosts`, of the form `|1|salt|hash`, is the hash of `name`.
fn matches_hash(hosts: &str, name: &str) -> bool {
    match hosts.parse() {
        Ok(HostPatterns::HashedName { salt, hash }) if salt.len() == HASH_BYTES => {
            Hmac::<Sha1>::new_from_slice(&salt)
                .is_ok_and(|mac| mac.chain_update(name).verify_slice(&hash).is_ok())
        }
        _ => false,
    }
}

/// Returns `true` if one of the comma-separated patterns matches `name`, and no negated one does.
fn matches_patterns(hosts: &str, name: &str) -> bool {
    let mut found = false;
    for pattern in hosts.split(',') {
        let (negated, pattern) = match pattern.strip_prefix('!') {
            Some(rest) => (true, rest),
            None => (false, pattern),
        };
        // As in OpenSSH, one overlong pattern makes the whole list fail.
        if pattern.len() > LONGEST_PATTERN {
            return false;
        }
        if matches_glob(pattern.to_ascii_lowercase().as_bytes(), name.as_bytes()) {
            if negated {
                return false;
            }
            found = true;
        }
    }
    found
}

/// Matches `text` against a pattern in which `*` is any number of bytes and `?` is one byte.
fn matches_glob(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // On a mismatch, backtrack only to the last `*` and let it match one more byte. This is quadratic at
    // worst.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        match (pattern.split_first(), text.split_first()) {
            (Some((b'*', rest)), _) => {
                retry = Some((rest, text));
                pattern = rest;
            }
            (Some((wanted, pattern_rest)), Some((found, text_rest)))
                if *wanted == b'?' || wanted == found =>
            {
                pattern = pattern_rest;
                text = text_rest;
            }
            (None, None) => return true,
            _ => {
                let Some((after_star, [_, text_rest @ ..])) = retry else { return false };
                retry = Some((after_star, text_rest));
                pattern = after_star;
                text = text_rest;
            }
        }
    }
}

#[cfg(test)]
mod tests;
