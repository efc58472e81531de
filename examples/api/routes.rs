//! The requests of the service. Each is one or two calls of the library.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{self, Next as Inner};
use axum::response::sse::{self, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures_util::StreamExt as _;
use kwdb_scale::{
    Change, Cluster, Error, ErrorReason, Next, Operation, Recheck, ReviewRequest, Secret, Start,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use subtle::ConstantTimeEq as _;

use crate::metrics;
use crate::tickets::{Ticket, Tickets};

const REVIEW_PATIENCE: Duration = Duration::from_secs(20);

pub(crate) struct Service {
    pub(crate) cluster: Cluster,
    pub(crate) tickets: Tickets,
    pub(crate) token: Secret,
}

type Shared = State<Arc<Service>>;
type Reply<T = Json<Value>> = Result<T, Failure>;

pub(crate) fn router(service: Service) -> Router {
    let service = Arc::new(service);
    Router::new()
        .route("/tickets", post(review))
        .route("/tickets/{number}", get(recheck))
        .route("/tickets/{number}/approval", post(approve))
        .route("/operations/{id}", get(show))
        .route("/operations/{id}/events", get(follow))
        .route("/operations/{id}/pause", post(pause))
        .route("/operations/{id}/resume", post(resume))
        .route("/operations/{id}/undo", post(undo))
        .route("/metrics", get(scrape))
        .layer(middleware::from_fn_with_state(service.clone(), require_token))
        .with_state(service)
}

async fn require_token(State(service): Shared, request: Request, inner: Inner) -> Reply<Response> {
    let given =
        request.headers().get(AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    if !bool::from(given.unwrap_or_default().ct_eq(service.token.expose().as_bytes())) {
        return Err(Failure::new(StatusCode::UNAUTHORIZED, "send the header 'Authorization: Bearer TOKEN'"));
    }
    Ok(inner.run(request).await)
}

/// Returns the name for the journal. A real service takes it from its login.
fn user(headers: &HeaderMap) -> String {
    let name = headers.get("x-user").map(|name| String::from_utf8_lossy(name.as_bytes()));
    format!("api:{}", name.as_deref().unwrap_or("anonymous"))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wish {
    #[serde(default)]
    add: Vec<String>,
    #[serde(default)]
    remove: Vec<String>,
    /// The machines to remove are dead, and will never return.
    #[serde(default)]
    gone: bool,
    cause: Option<String>,
}

async fn review(State(service): Shared, Json(wish): Json<Wish>) -> Reply {
    let change = match (&wish.add[..], &wish.remove[..]) {
        ([], []) => {
            return Err(Failure::new(
                StatusCode::BAD_REQUEST,
                "name hosts in 'add', in 'remove', or in both",
            ));
        }
        (_, []) if wish.gone => {
            return Err(Failure::new(StatusCode::BAD_REQUEST, "'gone' needs hosts in 'remove'"));
        }
        (add, []) => Change::add(add.iter().map(String::as_str)),
        ([], remove) => Change::remove(remove),
        (add, remove) => Change::replace(remove, add.iter().map(String::as_str)),
    };
    let change = if wish.gone { change.gone() } else { change };

    let review = service.cluster.review(ReviewRequest::new(change).patience(REVIEW_PATIENCE)).await?;
    let forecast = review.forecast.clone();
    let plan = review.into_plan()?;
    if plan.is_empty() {
        return Ok(Json(json!({ "ticket": null, "text": "the cluster is already as requested" })));
    }

    let ticket = Ticket { plan, cause: wish.cause };
    let number = service.tickets.add(&ticket).map_err(Failure::internal)?;
    let plan = ticket.plan;
    Ok(Json(
        json!({ "ticket": number, "text": plan.to_string(), "findings": plan.findings, "forecast": forecast }),
    ))
}

async fn recheck(State(service): Shared, Path(number): Path<u32>) -> Reply {
    let order = service.order(number)?;
    Ok(Json(json!({ "text": order.plan.to_string(), "recheck": service.cluster.recheck(order).await? })))
}

/// A client may repeat this request, at any instance, because the ticket is the key of the start.
async fn approve(State(service): Shared, Path(number): Path<u32>, headers: HeaderMap) -> Reply {
    let order = service.order(number)?;
    match service.cluster.recheck(order.clone()).await? {
        Recheck::Valid | Recheck::AlreadyRun(_) => {}
        // Another instance may be starting this very ticket, and the start then returns its operation.
        Recheck::NotNow(Error::Busy(_)) => {}
        Recheck::NotNow(error) => return Err(error.into()),
        outdated @ Recheck::Outdated(_) => {
            let message = "the cluster has changed since the review; ask for a new ticket";
            let body = json!({ "message": message, "next": Next::PlanAgain, "recheck": outdated });
            return Err(Failure::of(Next::PlanAgain, body));
        }
    }

    describe(&service.cluster.start(order.by(user(&headers))).await?).await
}

async fn show(State(service): Shared, Path(id): Path<String>) -> Reply {
    describe(&service.cluster.operation(&id).await?).await
}

/// Streams the events of the current run. Those of the kind `overall` have the part done and the time left.
async fn follow(State(service): Shared, Path(id): Path<String>) -> Reply<impl IntoResponse> {
    let events = service.cluster.operation(&id).await?.events();
    Ok(Sse::new(events.map(|event| sse::Event::default().json_data(event))).keep_alive(KeepAlive::default()))
}

async fn pause(State(service): Shared, Path(id): Path<String>, headers: HeaderMap) -> Reply {
    service.cluster.operation(&id).await?.by(user(&headers)).pause().await?;
    show(State(service), Path(id)).await
}

async fn resume(State(service): Shared, Path(id): Path<String>, headers: HeaderMap) -> Reply {
    describe(&service.cluster.operation(&id).await?.by(user(&headers)).resume().await?).await
}

async fn undo(State(service): Shared, Path(id): Path<String>, headers: HeaderMap) -> Reply {
    // The undo of another instance's run has two parts, and both must happen even if the client hangs up.
    let operation = service.cluster.operation(&id).await?.by(user(&headers));
    let undone = tokio::spawn(async move { operation.undo().await }).await.map_err(Failure::internal)?;
    undone.map_err(|stopped| Failure::of(stopped.next(), stopped))?;
    show(State(service), Path(id)).await
}

async fn scrape(State(service): Shared) -> Reply<impl IntoResponse> {
    let text = metrics::render(service.cluster.status().await?.figures()).map_err(Failure::internal)?;
    Ok(([(CONTENT_TYPE, metrics::CONTENT_TYPE)], text))
}

async fn describe(operation: &Operation) -> Reply {
    let past = operation.past().await?;
    let progress = operation.snapshot();
    let stopped = if progress.end.is_some() { operation.wait().await.err() } else { None };
    Ok(Json(json!({
        "id": past.id(),
        "path": format!("/operations/{}", past.id().replace('%', "%25")),
        "state": past.state(),
        "text": progress.to_string(),
        "fraction": progress.fraction,
        "seconds_left": progress.eta.map(|eta| eta.as_secs()),
        "next": stopped.map(|stopped| stopped.next()),
        "by": past.by(),
        "cause": past.cause(),
        "interventions": past.interventions(),
        "warnings": operation.warnings(),
    })))
}

impl Service {
    fn order(&self, number: u32) -> Reply<Start> {
        let key = format!("ticket {number}");
        let ticket = self.tickets.get(number).map_err(Failure::internal)?;
        let ticket =
            ticket.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, format!("there is no {key}")))?;
        Ok(ticket.plan.key(&key).cause(ticket.cause.unwrap_or(key)))
    }
}

struct Failure(Box<Response>);

impl Failure {
    fn new(status: StatusCode, message: impl ToString) -> Self {
        Self(Box::new((status, Json(json!({ "message": message.to_string() }))).into_response()))
    }

    fn internal(error: impl ToString) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, error)
    }

    /// The library says what to do next, and the client gets that with the body.
    fn of(next: Next, body: impl Serialize) -> Self {
        Self(Box::new(match next {
            Next::RetryAfter(delay) => {
                (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, delay.as_secs())], Json(body))
                    .into_response()
            }
            _ => (StatusCode::CONFLICT, Json(body)).into_response(),
        }))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error.reason() {
            Some(ErrorReason::NoSuchOperation) => Self::new(StatusCode::NOT_FOUND, error),
            Some(ErrorReason::Pending) => Self(Box::new((StatusCode::ACCEPTED, Json(error)).into_response())),
            _ => Self::of(error.next(), error),
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        *self.0
    }
}
