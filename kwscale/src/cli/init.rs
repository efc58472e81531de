//! Arguments of `init` and `completions`.

use std::path::PathBuf;

use clap::Args;
use clap_complete::Shell;
use kwdb_scale::Address;

/// Arguments of `init`.
#[derive(Args, Debug)]
#[command(after_help = "\
The file is written to --cluster, and an existing file is never overwritten. The hosts are inspected for their \
names, sudo, units and the CA's key. A host without a name of its own is called n1, n2 and so on, by node id.

Examples:
  kwscale init --seed db1:26257 --ssh-user ops --ssh-key ~/.ssh/kwdb
  kwscale init --seed db1:26257 --certs /etc/kaiwudb/certs
  kwscale init --seed db1:26257 --certs certs --user ops --password-env OPS_PASSWORD")]
pub(crate) struct InitArgs {
    /// The SQL address of any member, such as 10.0.0.1:26257.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    pub(crate) seed: Address,
    /// For a secure cluster, the directory with ca.crt, client.USER.crt and client.USER.key.
    #[arg(long, value_name = "DIR")]
    pub(crate) certs: Option<PathBuf>,
    /// The SQL user, who needs the admin role. The default is root.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Log in with the password in the first line of this file.
    #[arg(long, value_name = "FILE", requires = "certs", conflicts_with = "password_env")]
    pub(crate) password_file: Option<PathBuf>,
    /// Log in with the password in this environment variable.
    #[arg(long, value_name = "VARIABLE", requires = "certs")]
    pub(crate) password_env: Option<String>,
    /// The user who logs in on the hosts.
    #[arg(long, value_name = "NAME", help_heading = "SSH")]
    pub(crate) ssh_user: Option<String>,
    /// The SSH port of the hosts.
    #[arg(long, value_name = "PORT", help_heading = "SSH", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) ssh_port: Option<u16>,
    /// The private key to log in with.
    #[arg(long, value_name = "FILE", help_heading = "SSH")]
    pub(crate) ssh_key: Option<PathBuf>,
}

fn parse_address(text: &str) -> Result<Address, String> {
    let address = Address::new(text);
    let is_word = !text.contains(|c: char| c.is_whitespace() || c.is_control() || "/,@".contains(c));
    match address.port() {
        Some(port) if port != 0 && is_word && !address.host().is_empty() => Ok(address),
        _ => Err("write the SQL address of one member with its port, such as 10.0.0.1:26257".to_owned()),
    }
}

/// Arguments of `completions`.
#[derive(Args, Debug)]
#[command(after_help = "\
To have them in every new shell:
  bash        kwscale completions bash > ~/.local/share/bash-completion/completions/kwscale
  zsh         kwscale completions zsh > \"${fpath[1]}/_kwscale\"
  fish        kwscale completions fish > ~/.config/fish/completions/kwscale.fish
  elvish      kwscale completions elvish >> ~/.config/elvish/rc.elv
  powershell  kwscale completions powershell >> $PROFILE

In this bash alone:
  source <(kwscale completions bash)")]
pub(crate) struct CompletionsArgs {
    /// The shell.
    pub(crate) shell: Shell,
}
