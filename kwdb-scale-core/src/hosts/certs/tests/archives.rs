//! Tests of the CA's archive: its use, its upload, and malicious contents.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use flate2::Compression;
use flate2::write::GzEncoder;
use tar::EntryType as Kind;

use super::{
    DEADLINE, DEFAULT_OWNER, FAKE_KEY, Machine, NO_CREATED_DIR, NO_OLD_SET, SAME_CA, TAG, ca_fingerprint,
    order, sample_file,
};
use crate::hosts::certs::{
    Archive, ArchiveError, CertificateIssuer as _, archive, find_archive, put_archive, remove_archive,
};

#[tokio::test]
async fn the_ca_is_archived_without_leaking_its_key() {
    let machine = Machine::new("archive");

    let archive = machine.issuer().archive(&order(&["10.0.0.5"])).await.unwrap();

    assert_eq!(archive.names().collect::<Vec<_>>(), ["ca.crt", "ca.key"]);
    assert!(!format!("{archive:?}").contains("PRIVATE KEY"));
    assert_eq!(machine.temporary_files(), Vec::<PathBuf>::new());
}

/// Lets the host issue its first certificates from an archive of the CA, and puts them into use.
async fn install_from_archive(machine: &Machine, keep_ca_key: bool) {
    let order = order(&["10.0.0.5"]);
    let archive = machine.issuer().archive(&order).await.unwrap();
    let directory = machine.directory();

    directory.stage_archive(&archive, &order, DEFAULT_OWNER, keep_ca_key).await.unwrap();
    directory.commit(SAME_CA, NO_OLD_SET).await.unwrap();
}

#[tokio::test]
async fn an_installation_from_the_archive_keeps_the_ca_key_only_on_request() {
    for keep_ca_key in [false, true] {
        let machine = Machine::new(&format!("archive {keep_ca_key}"));

        install_from_archive(&machine, keep_ca_key).await;

        assert_eq!(machine.dir().join("ca.key").exists(), keep_ca_key);
        assert!(!machine.dir().join(archive::NAME).exists());
        let look = machine.directory().inspect(NO_CREATED_DIR).await.unwrap();
        assert_eq!(look.key_faults(), Vec::<String>::new());
    }
}

#[tokio::test]
async fn a_restore_removes_every_file_of_an_installation_from_the_archive() {
    for keep_ca_key in [false, true] {
        let machine = Machine::new(&format!("undo archive {keep_ca_key}"));
        install_from_archive(&machine, keep_ca_key).await;

        machine.directory().restore(NO_OLD_SET, keep_ca_key, NO_CREATED_DIR).await.unwrap();

        assert_eq!(fs::read_dir(machine.dir()).unwrap().count(), 0);
        assert_eq!(machine.temporary_files(), Vec::<PathBuf>::new());
    }
}

/// A machine with the archive of its CA in `tmp`, as the file that `deploy.sh join` reads.
struct Upload {
    machine: Machine,
    archive: Archive,
    dir: String,
    file: PathBuf,
}

impl Upload {
    const OWNER: &str = "kaiwudb";

    async fn to(machine: Machine) -> Self {
        let archive = machine.issuer().archive(&order(&["10.0.0.5"])).await.unwrap();
        let dir = machine.root.join("tmp").display().to_string();
        put_archive(&machine.transport, &machine.host, &dir, (&archive, Self::OWNER), TAG, DEADLINE)
            .await
            .unwrap();

        let file = machine.root.join("tmp").join(archive::NAME);
        Self { machine, archive, dir, file }
    }

    /// Returns the faults of the file, or `None` if it is absent. Asserts that no temporary file is left.
    async fn faults_if_present(&self, expected_ca: &str) -> Option<String> {
        let Machine { transport, host, .. } = &self.machine;
        let found = find_archive(transport, host, &self.dir, (TAG, expected_ca), DEADLINE).await.unwrap();
        assert_eq!(found.leftovers, Vec::<String>::new());
        found.exists.then(|| found.faults.join("\n"))
    }
}

#[tokio::test]
async fn the_ca_archive_is_uploaded_intact_as_a_private_file() {
    let upload = Upload::to(Machine::new("upload")).await;

    assert_eq!(fs::metadata(&upload.file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(Archive::open(&fs::read(&upload.file).unwrap()).unwrap(), upload.archive);
    let expected_ca = &upload.archive.authority().fingerprint;
    let faults = upload.faults_if_present(expected_ca).await.expect("the archive must be present");
    assert_eq!(faults, "");
}

#[tokio::test]
async fn the_files_in_an_uploaded_archive_belong_to_the_requested_owner() {
    let upload = Upload::to(Machine::new("upload owner")).await;

    let listed = std::process::Command::new("tar").arg("-tvzf").arg(&upload.file).output().unwrap().stdout;

    let listed = String::from_utf8(listed).unwrap();
    let user_and_group = format!("{0}/{0}", Upload::OWNER);
    assert_eq!(listed.matches(&user_and_group).count(), 2, "ca.crt and ca.key: {listed}");
}

#[tokio::test]
async fn an_uploaded_archive_is_faulty_if_another_ca_is_expected() {
    let upload = Upload::to(Machine::new("upload other")).await;
    let other_fingerprint = "cd".repeat(32);

    let faults = upload.faults_if_present(&other_fingerprint).await.unwrap();

    assert!(faults.contains("different CA"), "{faults}");
}

#[tokio::test]
async fn an_unsafe_file_in_place_of_the_uploaded_archive_is_a_fault() {
    let upload = Upload::to(Machine::new("upload unsafe")).await;

    // An archive with a link, one with a path that leaves the directory, and a file that is no archive.
    for bad in [
        packed(&[("ca.crt", Kind::Symlink, b""), ("ca.key", Kind::Regular, b"x")]),
        packed(&[("../../ca.crt", Kind::Regular, b"x"), ("ca.key", Kind::Regular, b"x")]),
        b"no archive".to_vec(),
    ] {
        fs::write(&upload.file, bad).unwrap();
        let faults = upload.faults_if_present(&ca_fingerprint()).await.unwrap();
        assert!(faults.contains("only ca.crt and ca.key"), "{faults}");
    }
}

#[tokio::test]
async fn an_uploaded_archive_is_removed_even_if_it_is_damaged() {
    let upload = Upload::to(Machine::new("upload removed")).await;
    let machine = &upload.machine;
    fs::write(&upload.file, "no archive").unwrap();

    // The removal may be repeated.
    for _ in 0..2 {
        remove_archive(&machine.transport, &machine.host, &upload.dir, TAG, DEADLINE).await.unwrap();
    }

    assert_eq!(machine.temporary_files(), Vec::<PathBuf>::new());
    assert_eq!(upload.faults_if_present(&ca_fingerprint()).await, None, "the archive must be absent");
}

#[tokio::test]
async fn an_upload_to_a_missing_directory_fails() {
    let machine = Machine::new("upload nowhere");
    let archive = machine.issuer().archive(&order(&["10.0.0.5"])).await.unwrap();
    let missing_dir = machine.root.join("none").display().to_string();
    let owner = "kaiwudb";

    let result =
        put_archive(&machine.transport, &machine.host, &missing_dir, (&archive, owner), TAG, DEADLINE).await;

    assert!(result.is_err());
}

/// The path, kind and content of an entry of an archive.
type Entry<'a> = (&'a str, Kind, &'a [u8]);

/// Packs a tar from raw headers, so that it can have entries which tar tools refuse to write.
fn packed(entries: &[Entry<'_>]) -> Vec<u8> {
    let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (name, kind, content) in entries {
        let mut header = tar::Header::new_gnu();
        header.as_gnu_mut().unwrap().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(*kind);
        header.set_size(content.len() as u64);
        if kind.is_symlink() || kind.is_hard_link() {
            header.set_link_name("/etc/shadow").unwrap();
        }
        header.set_cksum();
        builder.append(&header, *content).unwrap();
    }
    builder.into_inner().unwrap().finish().unwrap()
}

fn packed_with_a_ca(others: &[Entry<'_>]) -> Vec<u8> {
    let certificate = sample_file("ca.crt");
    let ca =
        [("./ca.crt", Kind::Regular, certificate.as_bytes()), ("ca.key", Kind::Regular, FAKE_KEY.as_bytes())];
    packed(&[&ca, others].concat())
}

#[test]
fn an_archive_with_one_unsafe_entry_is_refused() {
    assert!(Archive::open(&packed_with_a_ca(&[])).is_ok());

    let long = vec![b'a'; archive::FILE_MAX + 1];
    let bad: &[Entry<'_>] = &[
        ("/etc/cron.d/x", Kind::Regular, b"x"),
        ("/ca.crt", Kind::Regular, b"x"),
        ("../ca.crt", Kind::Regular, b"x"),
        ("./../../ca.crt", Kind::Regular, b"x"),
        ("sub/ca.crt", Kind::Regular, b"x"),
        ("node.crt", Kind::Symlink, b""),
        ("node.key", Kind::Link, b""),
        ("node.key", Kind::Char, b""),
        ("node.key", Kind::Block, b""),
        ("node.key", Kind::Fifo, b""),
        ("sub", Kind::Directory, b""),
        ("passwd", Kind::Regular, b"x"),
        ("client..crt", Kind::Regular, b"x"),
        ("client.a/b.crt", Kind::Regular, b"x"),
        ("client.root.crt.sh", Kind::Regular, b"x"),
        ("-rf", Kind::Regular, b"x"),
        // The archive has this name already.
        ("ca.crt", Kind::Regular, b"x"),
        ("node.crt", Kind::Regular, &long),
    ];

    for entry in bad {
        let refused = Archive::open(&packed_with_a_ca(&[*entry])).unwrap_err();
        assert!(matches!(refused, ArchiveError::Refused { .. }), "{}: {refused:?}", entry.0);
        assert!(!refused.to_string().contains('\n'), "the message must be one line");
    }
}

#[test]
fn an_archive_with_an_incomplete_or_invalid_ca_is_rejected() {
    let pem = sample_file("ca.crt");
    let certificate = ("./ca.crt", Kind::Regular, pem.as_bytes());
    let invalid_certificate = ("ca.crt", Kind::Regular, b"-----BEGIN CERTIFICATE-----".as_slice());
    let key = ("ca.key", Kind::Regular, FAKE_KEY.as_bytes());

    assert_eq!(Archive::open(&packed(&[certificate])), Err(ArchiveError::Missing("ca.key")));
    assert_eq!(Archive::open(&packed(&[key])), Err(ArchiveError::Missing("ca.crt")));
    assert!(matches!(Archive::open(&packed(&[key, invalid_certificate])), Err(ArchiveError::Authority(_))));
}

#[test]
fn a_file_that_is_not_a_complete_tar_gz_is_rejected() {
    let whole = packed_with_a_ca(&[]);
    let truncated = &whole[..whole.len() / 2];
    let zip_header = b"PK\x03\x04";
    let pem = sample_file("ca.crt");
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(&[0; 4096]).unwrap();
    let compressed_zeros = gzip.finish().unwrap();

    for bytes in [truncated, b"", zip_header, pem.as_bytes(), &compressed_zeros] {
        assert!(Archive::open(bytes).is_err());
    }
}

/// The entry `./` is skipped whatever its size, so only the limit on the whole archive can reject it.
#[test]
#[ignore = "slow"]
fn a_small_archive_that_unpacks_to_64_mib_is_rejected() {
    const MIB: usize = 1 << 20;
    let padded_with_zeros = |size| packed_with_a_ca(&[("./", Kind::Directory, &vec![0; size])]);

    assert!(Archive::open(&padded_with_zeros(MIB)).is_ok());
    assert!(matches!(Archive::open(&padded_with_zeros(64 * MIB)), Err(ArchiveError::Unreadable(_))));
}

#[test]
fn an_archive_with_more_than_64_files_is_rejected() {
    let names: Vec<String> = (1..=65).map(|n| format!("client.u{n}.crt")).collect();
    let files: Vec<Entry<'_>> =
        names.iter().map(|name| (name.as_str(), Kind::Regular, b"x".as_slice())).collect();

    assert_eq!(Archive::open(&packed(&files)), Err(ArchiveError::TooLarge));
}

#[test]
fn the_installers_full_archive_is_read_and_repacked_with_only_the_ca() {
    use tar::EntryType as Kind;
    let ca = sample_file("ca.crt");
    let node = sample_file("node.crt");
    // As an installer from V3.1.0 packs it.
    let full = packed(&[
        ("./", Kind::Directory, b""),
        ("./ca.crt", Kind::Regular, ca.as_bytes()),
        ("./ca.key", Kind::Regular, FAKE_KEY.as_bytes()),
        ("./node.crt", Kind::Regular, node.as_bytes()),
        ("./node.key", Kind::Regular, FAKE_KEY.as_bytes()),
        ("./client.root.crt", Kind::Regular, b"x"),
        ("./sm4.key", Kind::Regular, &[0, 255, 1]),
    ]);

    let archive = Archive::open(&full).unwrap();
    assert_eq!(archive.authority().fingerprint, ca_fingerprint());
    assert_eq!(archive.file("sm4.key"), Some([0, 255, 1].as_slice()));

    // The repacked archive has only the two files that deploy.sh and create-node accept.
    let repacked = Archive::open(&archive.pack().unwrap()).unwrap();
    assert_eq!(repacked, Archive::of_authority(&ca, FAKE_KEY).unwrap());
}

#[test]
fn an_archive_cannot_be_made_without_a_private_key() {
    assert!(Archive::of_authority(&sample_file("node.crt"), "no key").is_err());
}
