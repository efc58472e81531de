//! An HTTP service that reviews a change, takes its approval later, and lets its users follow and control it.
//!
//! `API_TOKEN=secret cargo run --example api` serves a simulated cluster, and `-- --cluster cluster.toml` a real one.
//! The README beside this file has the requests.

mod connections;
mod demo;
mod metrics;
mod routes;
#[cfg(test)]
mod tests;
mod tickets;

use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Parser;
use kwdb_scale::parts::withhold_variable;
use kwdb_scale::{Cluster, Secret, Supervisor};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::routes::Service;
use crate::tickets::Tickets;

/// Serves the changes of one KWDB cluster. Clients send the value of API_TOKEN as a bearer token.
#[derive(Parser)]
struct Arguments {
    /// The cluster.toml of a real cluster. Without it, the service runs on a simulated one.
    #[arg(long, value_name = "FILE")]
    cluster: Option<PathBuf>,
    /// The directory of tickets, which all instances share. The default is api-tickets beside cluster.toml.
    #[arg(long, value_name = "DIR")]
    tickets: Option<PathBuf>,
    /// The address to listen on. The service speaks plain HTTP, so put TLS in front of any other than loopback.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8480")]
    listen: SocketAddr,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Arguments::parse();
    let token = take_token().ok_or("set API_TOKEN to the token that clients must send")?;

    let scratch = tempfile::tempdir()?;
    let (cluster, tickets) = match &arguments.cluster {
        Some(file) => (Cluster::open(file).await?, file.with_file_name("api-tickets")),
        None => (demo::cluster().await?, scratch.path().to_owned()),
    };
    let tickets = Tickets::in_dir(arguments.tickets.unwrap_or(tickets))?;

    let listener = TcpListener::bind(arguments.listen).await;
    let listener = listener.map_err(|error| format!("cannot listen on {}: {error}", arguments.listen))?;
    println!("listening on http://{}", listener.local_addr()?);

    let mut terminate = signal(SignalKind::terminate())?;
    let service = Service { cluster: cluster.clone(), tickets, token };
    tokio::select! {
        served = serve(service, listener) => served?,
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }

    // This stops a running operation at a safe point. The next instance resumes it.
    cluster.close().await;
    Ok(())
}

/// Hooks and local nodes would otherwise inherit the variable.
fn take_token() -> Option<Secret> {
    withhold_variable("API_TOKEN");
    std::env::var("API_TOKEN").ok().filter(|token| !token.is_empty()).map(Secret::new)
}

async fn serve(service: Service, listener: TcpListener) -> std::io::Result<()> {
    let supervisor = Supervisor::new(service.cluster.clone())
        .on_page(|page| eprintln!("page: {page}"))
        .on_result(|past, _| println!("{past}"));
    tokio::spawn(supervisor.run());
    connections::serve(listener, routes::router(service), connections::Limits::DEFAULT).await
}
