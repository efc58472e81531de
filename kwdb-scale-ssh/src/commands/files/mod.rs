//! File transfers. Writes are atomic, reads have a size limit, and both verify the size and SHA-256.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::util::canonical::sha256_hex;

use super::run::{Finished, run_transfer};
use super::script::mark;
use crate::config::SshHost;
use crate::connection::pool::Pool;
use crate::error::config_error;

/// Timeout for one transfer. The files that we transfer are small.
const DEADLINE: Duration = Duration::from_secs(300);
/// Number of attempts to read a file that changes while it is read.
const READ_ATTEMPTS: usize = 3;
/// Room for the header line that `get.sh` prints before the content.
const MAX_HEADER: usize = 256;

/// Shell function `sum`: sets `h` to the SHA-256 of standard input, or to `-` if the host has no tool for it.
const SHA: &str = include_str!("sum.sh");

/// Shell function `absent`: succeeds only if the file certainly does not exist. `[ ! -e … ]` is also true if
/// a parent directory is inaccessible, so this checks the error message of `ls`.
const ABSENT: &str = include_str!("absent.sh");

/// Script that writes a file. Arguments: `$1` path, `$2` mode, `$3` owner or empty, `$4` size, `$5` SHA-256,
/// `$6` a unique name for the temporary file. It compares the size if the host cannot compute the hash.
///
/// Starting programs dominates the cost, so it starts only one each to write and sync, hash, set the mode,
/// rename, and sync the directory.
const PUT: &[&str] = &[ABSENT, SHA, include_str!("put.sh")];

/// Script that reads a file. Arguments: `$1` path, `$2` size limit.
const GET: &[&str] = &[ABSENT, SHA, include_str!("get.sh")];

/// Writes a file; `owner` is `user`, `user:group` or `:group`. Without one, a replaced file keeps its own.
pub(crate) async fn put(
    pool: &Arc<Pool>,
    host: &SshHost,
    path: &str,
    content: &[u8],
    mode: u32,
    owner: Option<&str>,
) -> Result<(), PortError> {
    check_path(path)?;
    if let Some(owner) = owner
        && (owner.is_empty() || owner.starts_with('-') || owner.contains('\0'))
    {
        return Err(config_error(format!("'{}' is not an owner", owner.escape_default())));
    }

    let script = PUT.concat();
    let mode = format!("{:o}", mode & 0o7777);
    let size = content.len().to_string();
    let sum = sha256_hex(content);
    // `mark` returns a random word, so concurrent uploads do not collide.
    let temporary_name = mark();
    let args = [path, &mode, owner.unwrap_or_default(), &size, &sum, &temporary_name];
    let what = format!("the transfer of '{path}'");
    let output_cap = MAX_HEADER;
    let finished =
        run_transfer(pool, host, what, &script, &args, Some(content.to_vec()), output_cap, DEADLINE).await?;
    put_result(&finished, host, path)
}

fn put_result(finished: &Finished, host: &SshHost, path: &str) -> Result<(), PortError> {
    let failed = |kind, why: &str| {
        Err(PortError::new(kind, format!("'{path}' was not written on '{}': {why}", host.endpoint())))
    };

    match String::from_utf8_lossy(&finished.outputs.out).trim() {
        "written" => Ok(()),
        "no-directory" => failed(PortErrorKind::NotFound, "its directory does not exist"),
        "no-entry" => failed(PortErrorKind::Denied, "a directory above it may not be entered"),
        "directory" => failed(PortErrorKind::Malformed, "it is a directory"),
        "no-file" => failed(PortErrorKind::Malformed, "it exists and is not a regular file"),
        "not-owned" => failed(
            PortErrorKind::Denied,
            &format!("it cannot be given its owner: {}", first_error_line(finished)),
        ),
        // The old file is unchanged, except after a rename that failed for an unknown reason.
        outcome @ ("not-written" | "not-replaced") => {
            let reason = first_error_line(finished);
            let kind = if is_permission_error(&reason) {
                PortErrorKind::Denied
            } else if outcome == "not-written" {
                PortErrorKind::CommandFailed
            } else {
                PortErrorKind::Other
            };
            failed(kind, &reason)
        }
        "differs" => failed(
            PortErrorKind::CommandFailed,
            "the transferred file has a different size or SHA-256; try again",
        ),
        "not-synced" => Err(PortError::new(
            PortErrorKind::Other,
            format!("'{path}' on '{}' may not be durable: {}", host.endpoint(), first_error_line(finished)),
        )),
        _ => failed(PortErrorKind::Other, &format!("the script ended with {}", finished.end)),
    }
}

/// Reads a regular file of at most `max` bytes.
pub(crate) async fn get(
    pool: &Arc<Pool>,
    host: &SshHost,
    path: &str,
    max: usize,
) -> Result<Vec<u8>, PortError> {
    check_path(path)?;
    let script = GET.concat();
    let failed = |kind, why: &str| PortError::new(kind, format!("'{path}' on '{}' {why}", host.endpoint()));
    // Shell arithmetic uses signed 64-bit integers.
    let limit = max.min(i64::MAX as usize).to_string();

    for _ in 0..READ_ATTEMPTS {
        let what = format!("the transfer of '{path}'");
        let cap = max.saturating_add(MAX_HEADER);
        let finished = run_transfer(pool, host, what, &script, &[path, &limit], None, cap, DEADLINE).await?;

        // The script prints one line with its result, and then the file's content.
        let (header, content) = split_first_line(&finished.outputs.out);
        let header = String::from_utf8_lossy(header);
        match header.split(' ').collect::<Vec<_>>().as_slice() {
            ["content", size, hash] => {
                // The hash is `-` if the host has no tool to compute it.
                let is_intact =
                    size.parse() == Ok(content.len()) && (*hash == "-" || *hash == sha256_hex(content));
                if is_intact {
                    return Ok(content.to_vec());
                }
                tracing::debug!(host = host.endpoint(), path, "a file changed while it was read");
            }
            ["absent"] => return Err(failed(PortErrorKind::NotFound, "does not exist")),
            ["no-file"] => return Err(failed(PortErrorKind::Malformed, "is not a regular file")),
            ["denied"] => {
                let why = "may not be read, or a directory above it may not be entered";
                return Err(failed(PortErrorKind::Denied, why));
            }
            ["long"] => return Err(failed(PortErrorKind::Malformed, &format!("is longer than {max} bytes"))),
            _ => {
                let why = format!("cannot be read: {} ({})", first_error_line(&finished), finished.end);
                return Err(failed(PortErrorKind::Other, &why));
            }
        }
    }
    Err(failed(PortErrorKind::Malformed, "changes while it is read"))
}

fn check_path(path: &str) -> Result<(), PortError> {
    // A leading dash would be parsed as an option.
    if path.is_empty() || path.starts_with('-') || path.ends_with('/') {
        return Err(config_error(format!("'{}' is not the path of a file", path.escape_default())));
    }
    Ok(())
}

fn split_first_line(bytes: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

fn is_permission_error(message: &str) -> bool {
    // Without their first letter, these match in either case.
    ["ermission denied", "not permitted", "ead-only"].iter().any(|part| message.contains(part))
}

fn first_error_line(finished: &Finished) -> String {
    let text = String::from_utf8_lossy(&finished.outputs.err);
    let line = text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or("no reason given");
    line.chars().filter(|c| !c.is_control()).take(200).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shellcheck;

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        shellcheck::lint_script(&PUT.concat());
        shellcheck::lint_script(&GET.concat());
    }
}
