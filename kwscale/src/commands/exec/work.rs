//! Reads the script, command or file that `exec` sends to every host.

use std::path::Path;
use std::string::FromUtf8Error;
use std::time::Duration;

use kwdb_scale::core::ports::Command;
use kwdb_scale::core::util::file::read_up_to;

use crate::cli::ExecArgs;
use crate::failure::Failure;
use crate::screen::exec_output::OUTPUT_MIB;

/// Maximum size of a script or file. One copy of it is held in memory.
const INPUT_MIB: u64 = 256;
/// A longer script goes to the host's shell on standard input instead of as an argument. Linux limits an
/// argument to 128 KiB, and each quote takes four bytes once escaped.
const LONGEST_INLINE_SCRIPT: usize = 24 << 10;

pub(super) enum Work {
    Run(Command),
    Put { content: Vec<u8>, path: String, mode: u32 },
}

/// Local files are read here, so that their errors are reported before any host is contacted.
pub(super) fn work_from_args(args: &ExecArgs) -> Result<Work, Failure> {
    let deadline = Duration::try_from(args.deadline)
        .map_err(|_| Failure::usage(format!("--deadline {:#} is not a positive duration", args.deadline)))?;
    let command = |argv: &[&str]| {
        let command = Command::new(argv.iter().copied()).deadline(deadline);
        Command { output_cap: OUTPUT_MIB << 20, ..command }
    };
    if let Some(script) = &args.script {
        let script = read_to_limit("the script", script)?;

        // A short text is passed as an argument, with "sh" as its `$0`. Any other script goes to standard
        // input.
        return Ok(Work::Run(match String::from_utf8(script) {
            Ok(text) if text.len() <= LONGEST_INLINE_SCRIPT && !text.contains('\0') => {
                command(&["sh", "-c", &text, "sh"])
            }
            other => {
                let stdin = Some(other.map_or_else(FromUtf8Error::into_bytes, String::into_bytes));
                Command { stdin, ..command(&["sh", "-s"]) }
            }
        }));
    }
    if let Some(file) = &args.put {
        let (content, mode) = read_with_mode("the file", file)?;
        let path = args.to.clone().unwrap_or_default();
        // A relative path would depend on the login directory, which is different with sudo.
        if !path.starts_with('/') || path.ends_with('/') || path.contains('\0') {
            return Err(Failure::usage(format!(
                "--to '{}' is not the absolute path of a file: write its full path on the hosts, starting with /",
                path.escape_default()
            )));
        }
        return Ok(Work::Put { content, path, mode });
    }
    match args.command.first() {
        Some(program) if !program.is_empty() && !program.starts_with('-') => {
            let words: Vec<&str> = args.command.iter().map(String::as_str).collect();
            Ok(Work::Run(command(&words)))
        }
        program => Err(Failure::usage(format!(
            "--command '{}' does not begin with a program: write its name, then its arguments",
            program.map(|p| p.escape_default().to_string()).unwrap_or_default()
        ))),
    }
}

/// Returns the content and the permission bits of a local file.
pub(super) fn read_with_mode(what: &str, path: &Path) -> Result<(Vec<u8>, u32), Failure> {
    use std::os::unix::fs::PermissionsExt as _;
    let shown = path.display();
    let found = std::fs::metadata(path).map_err(|e| Failure::unreadable(what, path, &e))?;

    // A directory passes here, because reading it fails with a clearer error.
    if !found.is_file() && !found.is_dir() {
        return Err(Failure::usage(format!("{what} {shown} is not a regular file: name one")));
    }
    Ok((read_to_limit(what, path)?, found.permissions().mode() & 0o777))
}

/// Reads a file, pipe or terminal to its end, and fails if it has more than `INPUT_MIB`. `what` names
/// it in errors, such as "the script". A pipe blocks until its writer closes it. Ctrl-C still works
/// meanwhile, because the signal handlers are installed later.
pub(super) fn read_to_limit(what: &str, path: &Path) -> Result<Vec<u8>, Failure> {
    let reading = std::fs::File::open(path).and_then(|file| read_up_to(&file, INPUT_MIB));
    reading.map_err(|e| Failure::unreadable(what, path, &e))
}
