//! `bts console`: serves a page on loopback that shows a cluster live.
//!
//! The console is a client like any other, so a faulty replica cannot make it show false tuples.
//! Other users and web pages can reach loopback too, so every request must contain a random token.

mod overview;
mod queues;
mod space;
mod spaces;
mod task;
mod text;

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use bts_client::tasks::Handle;
use bts_client::{Client, Error, Field, Space};
use futures_util::{Stream, StreamExt, stream};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{mpsc, oneshot, watch};

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::web::loopback::{self, Listener, random_text};
use overview::Overview;
use spaces::Spaces;

const PAGE: &str = include_str!("page.html");

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct ConsoleOptions {
    /// TCP port of the console on loopback [default: a free one]
    #[arg(long)]
    port: Option<u16>,
}

/// A console that has its port, but does not answer yet.
pub(crate) struct Console {
    listener: Listener,
    token: String,
    /// The address of the page, including the token.
    pub(crate) address: String,
}

/// The channels through which the page controls the processes of `bts up`.
pub(crate) struct Controls {
    /// Carries each pressed button to `bts up`, with a channel for the answer.
    pub(crate) pressed: mpsc::Sender<(Button, oneshot::Sender<Result<(), String>>)>,
    /// The state of the processes, and the numbers of written, lost and duplicated tasks of the
    /// demo.
    pub(crate) state: watch::Receiver<Value>,
}

/// A button of the page. The numbers are indexes of replicas.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Button {
    Stop(u32),
    Start(u32),
    Lie(u32),
    StartDemo,
    KillWorker,
    WorkerLies(bool),
}

/// The state that all requests share.
struct Site {
    client: Client,
    token: String,
    /// Only the script and the style with this nonce may run, so text from tuples cannot become
    /// code.
    nonce: String,
    overview: watch::Receiver<Overview>,
    spaces: watch::Receiver<Spaces>,
    controls: Option<Controls>,
}

#[derive(Deserialize)]
struct Parameters {
    #[serde(default)]
    token: String,
    #[serde(default)]
    space: String,
    #[serde(default)]
    queue: String,
    #[serde(default)]
    search: String,
    id: Option<String>,
}

/// The status and the text of an error.
type Refusal = (StatusCode, String);

pub(crate) async fn run(
    client: &Client,
    options: ConsoleOptions,
    output: &Output,
) -> Result<Exit, Failure> {
    let console = Console::bind(options).await?;
    output.line(&console.address)?;
    output.message("open this address in a browser; Ctrl-C stops the console");
    Err(console.serve(client.clone(), None).await)
}

impl Console {
    pub(crate) async fn bind(options: ConsoleOptions) -> Result<Self, Failure> {
        let (listener, port) = Listener::tcp("the console", options.port).await?;
        let token = random_text();
        // Another user may have had this port, and left a service worker in the browser. So each
        // start has an origin of its own (RFC 6761, section 6.3).
        let name = bts_link::random::<u64>();
        let address = format!("http://{name:016x}.localhost:{port}/?token={token}");
        Ok(Self {
            listener,
            token,
            address,
        })
    }

    /// Answers requests. Returns only if the console cannot continue.
    pub(crate) async fn serve(self, client: Client, controls: Option<Controls>) -> Failure {
        let (sender, overview) = watch::channel(Overview::default());
        let (spaces_sender, spaces) = watch::channel(Spaces::default());
        let site = Arc::new(Site {
            client: client.clone(),
            token: self.token,
            nonce: random_text(),
            overview,
            spaces,
            controls,
        });
        let routes = Router::new()
            .route("/", get(page))
            .route("/events", get(events))
            .route("/queues", get(queues))
            .route("/task", get(task))
            .route("/receipt.json", get(receipt))
            .route("/retry", post(retry))
            .route("/evidence.txt", get(evidence))
            .route("/press", post(press))
            .layer(middleware::from_fn_with_state(site.clone(), guard))
            .with_state(site);
        tokio::select! {
            error = overview::keep_current(&client, sender) => error.into(),
            never = spaces::keep_current(&client, spaces_sender) => match never {},
            never = self.listener.serve(routes) => match never {},
        }
    }
}

impl Site {
    fn space(&self, given: &Parameters) -> Result<Space, Refusal> {
        let space = self.client.space(&given.space);
        space.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))
    }

    fn task(&self, given: &Parameters) -> Result<Handle<Field>, Refusal> {
        let space = self.space(given)?.with_timeout(queues::TIMEOUT);
        let queue = space.tasks::<Field, Field>(&given.queue);
        Ok(queue.task(given.id.clone().unwrap_or_default()))
    }
}

/// Refuses requests without the token, and forbids the page to contact anything but the console.
async fn guard(
    State(site): State<Arc<Site>>,
    Query(given): Query<Parameters>,
    request: Request,
    next: Next,
) -> Response {
    if !loopback::is_token(&given.token, &site.token) {
        let why = "The token is wrong or missing. Open the whole address that bts has printed. It changes at each start.\n";
        return (StatusCode::FORBIDDEN, why).into_response();
    }
    bts_replica::http::authenticate(&request);
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{0}'; style-src 'nonce-{0}'; connect-src 'self'; img-src data:; \
         frame-ancestors 'none'; base-uri 'none'; form-action 'none'",
        site.nonce
    );
    let headers = [
        (header::CONTENT_SECURITY_POLICY, policy.as_str()),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, next.run(request).await).into_response()
}

async fn page(State(site): State<Arc<Site>>) -> Html<String> {
    Html(PAGE.replace("{nonce}", &site.nonce))
}

/// Sends the events `overview`, `spaces`, `space` and `controls`. Each contains a whole state, so
/// the page can miss any of them.
async fn events(State(site): State<Arc<Site>>, Query(given): Query<Parameters>) -> Response {
    let space = match site.space(&given) {
        Ok(space) => space,
        Err(refusal) => return refusal.into_response(),
    };
    let event = |name| {
        move |state: Value| {
            Ok::<_, Infallible>(Event::default().event(name).data(state.to_string()))
        }
    };
    let overviews = changes(site.overview.clone()).map(|overview| overview.shown);
    let contents = space::contents(site.client.clone(), space, site.spaces.clone());
    let spaces = changes(site.spaces.clone())
        .map(move |spaces| spaces::show(&spaces, &given.space, &given.search));
    let controls = site
        .controls
        .as_ref()
        .map(|controls| changes(controls.state.clone()));
    let all = stream::select_all([
        overviews.map(event("overview")).boxed(),
        spaces.map(event("spaces")).boxed(),
        contents.map(event("space")).boxed(),
        stream::iter(controls)
            .flatten()
            .map(event("controls"))
            .boxed(),
    ]);
    Sse::new(all)
        .keep_alive(KeepAlive::default())
        .into_response()
}

async fn queues(
    State(site): State<Arc<Site>>,
    Query(given): Query<Parameters>,
) -> Result<impl IntoResponse, Refusal> {
    let read = queues::read(&site.client, &site.space(&given)?, &given.queue).await;
    as_json(read)
}

async fn task(
    State(site): State<Arc<Site>>,
    Query(given): Query<Parameters>,
) -> Result<impl IntoResponse, Refusal> {
    as_json(task::read(&site.client, &site.task(&given)?).await)
}

async fn receipt(
    State(site): State<Arc<Site>>,
    Query(given): Query<Parameters>,
) -> Result<impl IntoResponse, Refusal> {
    let task = site.task(&given)?.info().await.map_err(refusal)?;
    let receipt = task.verdict.and_then(|verdict| verdict.receipt);
    let receipt = receipt.ok_or((StatusCode::NOT_FOUND, "The task has no receipt.".into()))?;
    let download = HeaderValue::from_static("attachment; filename=receipt.json");
    Ok(([(header::CONTENT_DISPOSITION, download)], receipt.to_json()))
}

fn as_json(read: Result<Value, Error>) -> Result<impl IntoResponse + use<>, Refusal> {
    let text = read.map_err(refusal)?.to_string();
    Ok(([(header::CONTENT_TYPE, "application/json")], text))
}

fn refusal(error: Error) -> Refusal {
    let status = match error {
        Error::TaskGone { .. } => StatusCode::NOT_FOUND,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, error.to_string())
}

async fn retry(
    State(site): State<Arc<Site>>,
    Query(given): Query<Parameters>,
) -> Result<(), Refusal> {
    let retried = queues::retry(&site.space(&given)?, &given.queue, given.id).await;
    retried.map_err(|error| (StatusCode::CONFLICT, error.to_string()))
}

async fn evidence(State(site): State<Arc<Site>>) -> impl IntoResponse {
    let text: String = site
        .overview
        .borrow()
        .proofs
        .iter()
        .map(|proof| proof.to_text())
        .collect();
    let download = HeaderValue::from_static("attachment; filename=evidence.txt");
    ([(header::CONTENT_DISPOSITION, download)], text)
}

async fn press(State(site): State<Arc<Site>>, body: String) -> Result<(), Refusal> {
    let refused = |why: String| (StatusCode::CONFLICT, why);
    let button = serde_json::from_str(&body)
        .map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    let controls = site.controls.as_ref();
    let controls =
        controls.ok_or_else(|| refused("Only the console of `bts up` has buttons.".into()))?;
    let (sender, answer) = oneshot::channel();
    // If `bts up` is ending, sending fails and drops `sender`, so `answer` fails too.
    let _ = controls.pressed.send((button, sender)).await;
    answer
        .await
        .unwrap_or_else(|_| Err("The cluster is stopping.".into()))
        .map_err(refused)
}

/// Returns a stream of the current value and of later ones. A slow reader skips values.
fn changes<T: Clone>(mut receiver: watch::Receiver<T>) -> impl Stream<Item = T> {
    receiver.mark_changed();
    stream::unfold(receiver, |mut receiver| async {
        receiver.changed().await.ok()?;
        let value = receiver.borrow_and_update().clone();
        Some((value, receiver))
    })
}
