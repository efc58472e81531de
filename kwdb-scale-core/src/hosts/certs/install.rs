//! Certificates on the host that needs them: looking, staging, putting in place, putting back.
//!
//! A new set is complete in a directory beside the certificate directory (`<dir>.new-<tag>`) before anything is
//! replaced. Copies of what it replaces are made in there too. Then a file `commit` is made: until then nothing has
//! changed, and from then on the change is finished by whoever comes next, or taken back where that is asked for, so that an
//! interruption leaves the old set or the new one, never a mixture that lasts. Whoever comes next waits for a run whose operator is gone and that goes on
//! all the same: both would write into one directory. The copies are kept as `<dir>.old-<tag>`, with mode 0700.

use std::sync::Arc;
use std::time::Duration;

use super::found::{self, Found};
use super::on_host::{answer, content};
use super::{Archive, CertificateSet, IssueOrder, archive, brief, check_tag};
use crate::certificate::Certificate;
use crate::host_facts::key_damage;
use crate::hosts::command::KwbaseHost;
use crate::hosts::probe::{COMMON, LOOKS, pair};
use crate::hosts::reply::Reply;
use crate::ports::{CertificateState, HostTransport, PortError, PortErrorKind};

/// Everything that is done there, by a verb. Answers as in [`super::on_host`]; besides `J<state>`, `P<mode> <name>` for a file
/// that is there, `D` for a directory that may not be looked into, `M<path>` for the topmost one that is not there, and
/// `Q<name less its ending>` before what [`LOOKS`] tells of a certificate and its key.
const SCRIPT: &str = include_str!("install.sh");

/// The verb `seek`: an archive of that name, and half of one. Answers as [`SCRIPT`].
const SEEK: &str = include_str!("seek.sh");

/// What lies in a certificate directory.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Look {
    pub(crate) state: CertificateState,
    pub(crate) leftovers: Vec<String>,
    /// Files that are there, with their modes as `ls` prints them.
    pub(crate) files: Vec<(String, String)>,
    pub(crate) ca: Option<String>,
    pub(crate) node: Option<String>,
    pub(crate) root: Option<String>,
    /// Keys of which it is sure that they are not those of their certificates, one a line.
    pub(crate) mismatches: Vec<String>,
    /// As [`CertificateFacts::missing`](crate::ports::CertificateFacts::missing).
    pub(crate) missing: Option<String>,
}

impl Look {
    fn of(host: &KwbaseHost, dir: &str, reply: &Reply<'_>) -> Result<Self, PortError> {
        if reply.has("D") {
            let text = format!("{dir} on host {} is not readable by the user that runs kwbase", host.name);
            return Err(PortError::new(PortErrorKind::Denied, text));
        }
        let state = reply.one('J');
        let split = |text: &str| text.split_once(' ').map(|(mode, name)| (name.to_owned(), mode.to_owned()));
        Ok(Self {
            state: match state {
                Some("untouched") => CertificateState::Untouched,
                Some("installed") => CertificateState::Installed,
                Some("half") => CertificateState::Half,
                other => {
                    let text = format!(
                        "host {} reported '{}' for {dir}",
                        host.name,
                        other.unwrap_or("nothing").escape_debug()
                    );
                    return Err(PortError::new(PortErrorKind::Malformed, text));
                }
            },
            leftovers: reply
                .all('L')
                .map(|path| format!("{} on host {}", path.escape_debug(), host.name))
                .collect(),
            files: reply.all('P').filter_map(split).collect(),
            ca: content(reply, "ca.crt").map(str::to_owned),
            node: content(reply, "node.crt").map(str::to_owned),
            root: content(reply, "client.root.crt").map(str::to_owned),
            mismatches: mismatches(reply),
            missing: reply.one('M').map(str::to_owned),
        })
    }

    /// Whether there is a file of that name.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.files.iter().any(|(n, _)| n == name)
    }

    /// Private keys that are not there, that others than their owner may use, or that are not those of their certificates:
    /// kwbase does not load those.
    pub(crate) fn key_faults(&self) -> Vec<String> {
        let key = |name: &str| match self.files.iter().find(|(n, _)| n == name) {
            None => Some(format!("{name} is not there")),
            Some((_, mode)) => {
                let others = mode.chars().skip(4).take(6);
                let open = others.clone().any(|c| c != '-') || others.count() != 6;
                open.then(|| {
                    format!(
                        "{name} is accessible to users other than its owner ({mode}), so kwbase rejects it"
                    )
                })
            }
        };
        let keys = ["node.key", "client.root.key"].into_iter().filter_map(key);
        keys.chain(self.mismatches.iter().cloned()).collect()
    }

    /// The authority of `ca.crt`, as far as it can be read.
    pub(crate) fn authority(&self) -> Option<Certificate> {
        Certificate::from_pem(self.ca.as_deref()?).ok()
    }
}

/// What [`LOOKS`] tells surely of keys. One of which it cannot be told is none.
fn mismatches(reply: &Reply<'_>) -> Vec<String> {
    let told = reply.items().windows(2).filter_map(|two| match two {
        [name, told] => Some((name.strip_prefix('Q')?, pair(told.strip_prefix("Kpair ")?))),
        _ => None,
    });
    told.filter_map(|(stem, told)| key_damage(stem, &told)).collect()
}

/// What was staged on a host.
#[derive(Clone, Debug)]
pub(crate) struct Staged {
    pub(crate) ca: String,
    pub(crate) node: String,
    pub(crate) root: String,
    /// As in [`Look`].
    pub(crate) mismatches: Vec<String>,
}

/// A certificate directory on a host.
#[derive(Debug)]
pub(crate) struct Installation<'a, H: HostTransport + ?Sized> {
    pub(crate) transport: &'a Arc<H>,
    pub(crate) host: &'a KwbaseHost,
    pub(crate) dir: &'a str,
    pub(crate) tag: &'a str,
    pub(crate) deadline: Duration,
}

impl<H: HostTransport + ?Sized> Installation<'_, H> {
    async fn run(
        &self,
        verb: &'static str,
        args: &[&str],
        stdin: Option<Vec<u8>>,
    ) -> Result<String, PortError> {
        self.run_script(&[COMMON, LOOKS, SCRIPT].concat(), verb, args, stdin).await
    }

    async fn run_script(
        &self,
        script: &str,
        verb: &'static str,
        args: &[&str],
        stdin: Option<Vec<u8>>,
    ) -> Result<String, PortError> {
        check_tag(self.tag)?;
        let dir = self.dir.trim_end_matches('/');
        if dir.is_empty() {
            let text = format!(
                "the certificate directory of host {} is the root directory; name another",
                self.host.name
            );
            return Err(PortError::new(PortErrorKind::Config, text));
        }
        let fixed = ["sh", "-c", script, "sh", verb, dir, self.tag];
        let argv = fixed.into_iter().chain(args.iter().copied()).map(str::to_owned);
        let line = self.host.script(verb, argv);
        let mut command = line.command(self.deadline);
        command.stdin = stdin;
        let output = self.transport.run(&self.host.name, &command).await?;
        let name = match verb {
            "look" => "inspection of certificates",
            "stage" => "staging of certificates",
            "commit" => "installation of certificates",
            "restore" => "restoration of certificates",
            "put" => "upload of the archive",
            "seek" => "inspection of the archive",
            "remove" => "removal of the archive",
            other => other,
        };
        answer(self.host, name, output)
    }

    /// `made`: as in [`CertifyHost`](crate::ports::CertifyHost::made).
    pub(crate) async fn look(&self, made: Option<&str>) -> Result<Look, PortError> {
        let stdout = self.run("look", &[made.unwrap_or_default()], None).await?;
        let reply = Reply::read(&stdout);
        Look::of(self.host, self.dir, &reply)
    }

    /// Stages a set that was made elsewhere. Gives back the certificates as they lie there.
    pub(crate) async fn stage(&self, set: &CertificateSet, owner: &str) -> Result<Staged, PortError> {
        let mut text = String::new();
        for (name, pem) in [
            ("ca.crt", set.ca.as_str()),
            ("node.crt", &set.node.certificate),
            ("node.key", set.node.key.expose()),
            ("client.root.crt", &set.root.certificate),
            ("client.root.key", set.root.key.expose()),
        ] {
            text.push_str(&format!("file {name}\n{}\n", pem.trim()));
        }
        let args = ["issue", owner, "no", "", "", ""];
        self.staged(&self.run("stage", &args, Some(text.into_bytes())).await?)
    }

    /// Stages what the documented archive holds and makes the certificates there, as the page would have it.
    pub(crate) async fn stage_archive(
        &self,
        archive: &Archive,
        order: &IssueOrder,
        owner: &str,
        keep_ca_key: bool,
    ) -> Result<Staged, PortError> {
        let packed = packed(archive, "")?;
        let life = super::lifetime(archive.authority(), order.now).unwrap_or_else(|| "43920h".to_owned());
        let keep = if keep_ca_key { "yes" } else { "no" };
        let fixed = ["archive", owner, keep, &self.host.program, &life, archive::NAME];
        let args: Vec<&str> = fixed.into_iter().chain(order.names.iter().map(String::as_str)).collect();
        self.staged(&self.run("stage", &args, Some(packed)).await?)
    }

    fn staged(&self, stdout: &str) -> Result<Staged, PortError> {
        let reply = &Reply::read(stdout);
        let file = |name: &str| {
            content(reply, name).map(str::to_owned).ok_or_else(|| {
                let text = format!("host {} did not return the {name} that was staged there", self.host.name);
                PortError::new(PortErrorKind::Malformed, text)
            })
        };
        Ok(Staged {
            ca: file("ca.crt")?,
            node: file("node.crt")?,
            root: file("client.root.crt")?,
            mismatches: mismatches(reply),
        })
    }

    /// Puts the staged set in place. `drop_ca_key`: a `ca.key` that is there is another authority's; it goes with the
    /// old set. `fresh`: what is there is of an earlier try, and is not kept.
    pub(crate) async fn commit(&self, drop_ca_key: bool, fresh: bool) -> Result<(), PortError> {
        let yes = |b: bool| if b { "yes" } else { "no" };
        self.run("commit", &[yes(drop_ca_key), yes(fresh)], None).await.map(|_| ())
    }

    /// Puts the old set back, also over a change that was committed and could not be finished. `fresh`: there was none;
    /// `made`: nor the directory.
    pub(crate) async fn restore(
        &self,
        fresh: bool,
        keep_ca_key: bool,
        made: Option<&str>,
    ) -> Result<(), PortError> {
        let yes = |b: bool| if b { "yes" } else { "no" };
        let args = [yes(fresh), yes(keep_ca_key), made.unwrap_or_default()];
        self.run("restore", &args, None).await.map(|_| ())
    }

    /// Finishes what was committed, and removes what was only staged.
    pub(crate) async fn clean(&self) -> Result<(), PortError> {
        self.run("clean", &[], None).await.map(|_| ())
    }
}

fn packed(archive: &Archive, owner: &str) -> Result<Vec<u8>, PortError> {
    archive.pack_for(owner).map_err(|e| PortError::new(PortErrorKind::Other, e.to_string()))
}

/// Puts the archive into the directory `dir` of a host as `kaiwudb_certs.tar.gz`, with mode 0600, whole or not at all:
/// what `deploy.sh join --tls` asks for. `owner` is the user to whom its files belong when root extracts it. It holds the
/// authority's private key: see that [`remove_archive`] is called whatever happens. `tag` names the temporary file. May be
/// repeated.
///
/// # Errors
/// The directory is not there or cannot be written; those of the transport.
pub async fn put_archive<H: HostTransport + ?Sized>(
    transport: &Arc<H>,
    host: &KwbaseHost,
    dir: &str,
    (archive, owner): (&Archive, &str),
    tag: &str,
    deadline: Duration,
) -> Result<(), PortError> {
    let there = Installation { transport, host, dir, tag, deadline };
    let packed = packed(archive, owner)?;
    // What a lost connection cut off would be taken for the whole.
    let size = packed.len().to_string();
    there.run("put", &[archive::NAME, &size], Some(packed)).await.map(drop)
}

/// What lies where [`put_archive`] puts it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct FoundArchive {
    /// Whether something of that name is there.
    pub(crate) there: bool,
    /// Why `deploy.sh join` could not use it, or makes certificates of another authority of it.
    pub(crate) faults: Vec<String>,
    /// Half of one that an interruption left.
    pub(crate) leftovers: Vec<String>,
}

/// Looks at the archive in the directory `dir` of a host. Its key is neither shown nor moved.
pub(crate) async fn find_archive<H: HostTransport + ?Sized>(
    transport: &Arc<H>,
    host: &KwbaseHost,
    dir: &str,
    (tag, authority): (&str, &str),
    deadline: Duration,
) -> Result<FoundArchive, PortError> {
    let there = Installation { transport, host, dir, tag, deadline };
    let script = format!("{COMMON}{}{SEEK}", found::function());
    let stdout = there.run_script(&script, "seek", &[archive::NAME], None).await?;
    let reply = Reply::read(&stdout);
    let place = format!("{}/{}", dir.trim_end_matches('/'), archive::NAME);
    let found = Found::read(reply.items().iter().copied());
    let fault = match &found {
        Found::Absent => Some(format!("{place} is not there")),
        Found::Unknown(why) => Some(format!("{place} could not be inspected: {why}")),
        Found::Unusable(why) => Some(format!("{place} {why}")),
        Found::Of(ca) if !ca.is_or_has(authority) => Some(format!(
            "{place} is from a different CA ({}) than the cluster's ({})",
            brief(&ca.fingerprint),
            brief(authority)
        )),
        Found::Of(_) => None,
    };
    let leftovers = reply.all('L');
    let leftovers = leftovers.map(|path| format!("{} on host {}", path.escape_debug(), host.name)).collect();
    Ok(FoundArchive { there: found != Found::Absent, faults: fault.into_iter().collect(), leftovers })
}

/// Removes what [`put_archive`] put there, also half of it. May be repeated.
///
/// # Errors
/// It cannot be removed; those of the transport.
pub async fn remove_archive<H: HostTransport + ?Sized>(
    transport: &Arc<H>,
    host: &KwbaseHost,
    dir: &str,
    tag: &str,
    deadline: Duration,
) -> Result<(), PortError> {
    remove(&Installation { transport, host, dir, tag, deadline }, "all").await
}

/// Removes what an interrupted [`put_archive`] left, and no archive that is whole. May be repeated.
pub(crate) async fn remove_half<H: HostTransport + ?Sized>(
    transport: &Arc<H>,
    host: &KwbaseHost,
    dir: &str,
    tag: &str,
    deadline: Duration,
) -> Result<(), PortError> {
    remove(&Installation { transport, host, dir, tag, deadline }, "half").await
}

async fn remove<H: HostTransport + ?Sized>(there: &Installation<'_, H>, what: &str) -> Result<(), PortError> {
    there.run("remove", &[archive::NAME, what], None).await.map(drop)
}
