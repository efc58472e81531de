//! `init` writes `cluster.toml` for a running cluster. `completions` prints a completion script for a shell.

use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use clap::CommandFactory as _;
use kwdb_scale::parts::PortErrorKind;
use kwdb_scale::{Cluster, ClusterSpec, Error};

use super::output_file::{must_have_directory, temporary_in};
use crate::cli::{Cli, CompletionsArgs, Global, InitArgs};
use crate::failure::{Exit, Failure};
use crate::screen::new_configuration::{report_draft, warn_of_gaps};
use crate::terminal::Ui;

pub(crate) async fn init(ui: &Ui, global: &Global, args: &InitArgs) -> Result<Exit, Failure> {
    let file = global.cluster.as_path();
    // Fail early, before contacting the cluster.
    if file.symlink_metadata().is_ok() {
        return Err(already_exists_failure(file));
    }

    let dir = must_have_directory(file)?;
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let builder = Cluster::builder(initial_spec(args, &dir)).directory(&dir);
    let draft = builder.draft().await.map_err(|error| with_certs_hint(error, args))?;

    write_new(file, &draft.to_string())?;
    warn_of_gaps(ui, args, &draft);
    report_draft(ui, global, &draft)?;
    Ok(Exit::Done)
}

fn with_certs_hint(error: Error, args: &InitArgs) -> Failure {
    let is_tls = matches!(&error, Error::Unreadable(e) if e.kind() == PortErrorKind::Tls);
    let mut failure = Failure::from(error);
    // With `--certs`, the error already includes its remedy.
    if is_tls && args.certs.is_none() {
        failure.message.push_str("; for a secure cluster add --certs DIR");
    }
    failure
}

/// Builds the initial configuration from the arguments. Paths are converted, because the file's are relative
/// to `dir` and the command line's to the working directory.
fn initial_spec(args: &InitArgs, dir: &Path) -> ClusterSpec {
    let mut spec = match &args.certs {
        Some(certs) => ClusterSpec::secure("cluster", relative_to(dir, certs), []),
        None => ClusterSpec::insecure("cluster", []),
    };
    spec.cluster.seeds = Some(vec![args.seed.clone()]);
    spec.sql.user = args.user.clone();
    spec.sql.password_file = args.password_file.as_ref().map(|file| relative_to(dir, file));
    spec.sql.password_env = args.password_env.clone();
    spec.ssh.user = args.ssh_user.clone();
    spec.ssh.port = args.ssh_port;
    spec.ssh.key = args.ssh_key.as_ref().map(|file| relative_to(dir, file));
    spec
}

/// Returns `path` relative to `dir` if it is inside it, and as an absolute path otherwise.
fn relative_to(dir: &Path, path: &Path) -> PathBuf {
    // A shell does not expand `~` after `--certs=`. Keep it, because it is expanded when the file is read.
    if path.starts_with("~") && !path.exists() {
        return path.to_owned();
    }

    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute.strip_prefix(dir).unwrap_or(&absolute).to_owned()
}

fn already_exists_failure(file: &Path) -> Failure {
    let shown = file.display();
    Failure::usage(format!("{shown} already exists and is not overwritten; name another file with --cluster"))
}

/// Creates a file atomically. Fails if it exists.
fn write_new(file: &Path, text: &str) -> Result<(), Failure> {
    let fail = |e: &std::io::Error| Failure::unwritable(file, e);
    let mut temporary = temporary_in(must_have_directory(file)?).map_err(|e| fail(&e))?;
    temporary.write_all(text.as_bytes()).map_err(|e| fail(&e))?;

    match temporary.persist_noclobber(file) {
        Ok(_) => Ok(()),
        Err(e) if e.error.kind() == ErrorKind::AlreadyExists => Err(already_exists_failure(file)),
        Err(e) => Err(fail(&e.error)),
    }
}

/// The generated function offers options where a plan's file is expected. Without a reply, bash offers files.
const BASH_PLAN_FILES: &str = r#"
_kwscale_with_files() {
    _kwscale "$@"
    if [[ $2 != -* && ${COMPREPLY[0]-} == -* && "${COMP_WORDS[*]}" =~ \ (apply|show)\  ]]; then
        COMPREPLY=()
    fi
}
complete -F _kwscale_with_files -o bashdefault -o default kwscale
"#;

pub(crate) fn completions(ui: &Ui, args: &CompletionsArgs) -> Result<Exit, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "kwscale", &mut script);
    if args.shell == clap_complete::Shell::Bash {
        script.extend(BASH_PLAN_FILES.bytes());
    }
    ui.print(String::from_utf8_lossy(&script));
    Ok(Exit::Done)
}
