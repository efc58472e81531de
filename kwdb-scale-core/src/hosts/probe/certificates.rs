//! Parses the probe's items about the certificate directory. For a key, the probe only reports if it matches
//! its certificate. For a CA's key it adds a digest, which distinguishes a real copy from another file with
//! that name.

use super::Question;
use super::items::Facts;
use crate::fact::Fact;
use crate::host_facts::x509::Certificate;
use crate::host_facts::{AuthorityKey, CertificateDirectory, CertificateFile, KeyMatch, TEXT, text};
use crate::hosts::reply;

/// Parses the certificate directory. It is `Known(None)` if it does not exist.
pub(super) fn certificate_directory(
    question: &Question,
    items: &[&str],
    facts: &Facts<'_>,
    why_missing: &str,
) -> Fact<Option<CertificateDirectory>> {
    let path = question.certs_dir.clone().unwrap_or_default();
    match facts.one("certs") {
        Some("there") => {}
        Some("absent") => return Fact::Known(None),
        Some("file") => {
            let fault = Some("it is not a directory".to_owned());
            return Fact::Known(Some(CertificateDirectory { path, fault, files: Vec::new() }));
        }
        Some(_) => return Fact::unknown("it is not readable"),
        None => return Fact::unknown(why_missing),
    }

    Fact::Known(Some(CertificateDirectory { path, fault: None, files: parse_files(items) }))
}

/// Parses the files of the directory. The details of a file follow its `cert` item.
fn parse_files(items: &[&str]) -> Vec<CertificateFile> {
    let mut files: Vec<CertificateFile> = Vec::new();
    for (key, value) in items.iter().filter_map(|item| reply::keyed(item)) {
        match (key, files.last_mut()) {
            ("cert", _) => files.extend(parse_file_entry(value)),
            ("pem", Some(last)) => match Certificate::from_pem(value) {
                Ok(certificate) => last.certificate = Some(Fact::Known(certificate)),
                Err(e) => {
                    let why = if value.trim().is_empty() { "it is empty".to_owned() } else { e.to_string() };
                    last.certificate = Some(Fact::Unknown(why.clone()));
                    last.fault = Some(why);
                }
            },
            // This says whether the certificate matches its private key.
            ("pair", Some(last)) => {
                last.key = Some(parse_key_match(value));
            }
            ("sum", Some(last)) => last.sha256 = Some(parse_sha256(value)),
            _ => {}
        }
    }
    files
}

/// Parses `MODE OWNER SIZE NAME`.
fn parse_file_entry(value: &str) -> Option<CertificateFile> {
    let mut parts = value.splitn(4, ' ');
    let mode = u32::from_str_radix(parts.next()?, 8).ok()?;
    let owner = parts.next()?;
    let size = parts.next()?.parse().ok()?;
    let name: String = parts.next().unwrap_or_default().escape_debug().take(TEXT).collect();

    // If the file is readable, a later item replaces this.
    let unread = "it is not readable";
    Some(CertificateFile {
        mode,
        owner: text(owner),
        size,
        certificate: name.ends_with(".crt").then(|| Fact::unknown(unread)),
        fault: None,
        key: None,
        sha256: (name == "ca.key").then(|| Fact::unknown(unread)),
        name,
    })
}

pub(crate) fn parse_key_match(value: &str) -> Fact<KeyMatch> {
    match value {
        "yes" => Fact::Known(KeyMatch::Fits),
        "no" => Fact::Known(KeyMatch::Differs),
        "none" => Fact::Known(KeyMatch::NoKey),
        why => Fact::Unknown(text(why)),
    }
}

fn parse_sha256(value: &str) -> Fact<String> {
    let hex = |c: char| c.is_ascii_digit() || ('a'..='f').contains(&c);
    if value.len() == 64 && value.chars().all(hex) {
        return Fact::Known(value.to_owned());
    }
    Fact::unknown("the host has no sha256sum and no openssl")
}

/// Returns the facts about the CA's key, if the configuration places it on this host.
pub(super) fn authority_key(
    question: &Question,
    facts: &Facts<'_>,
    why_missing: &str,
) -> Option<AuthorityKey> {
    let path = question.authority_key.clone()?;
    // The item is `there SHA256`, `absent` or `denied`.
    let sha256 = match facts.one("cakey").map(|value| value.split_once(' ').unwrap_or((value, ""))) {
        Some(("there", sum)) => parse_sha256(sum).map(Some),
        Some(("absent", _)) => Fact::Known(None),
        Some(_) => Fact::unknown("it is not readable"),
        None => Fact::unknown(why_missing),
    };
    let mode = facts.one("cakey-mode").and_then(|mode| u32::from_str_radix(mode, 8).ok());
    Some(AuthorityKey { path, sha256, mode })
}
