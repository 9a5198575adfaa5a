//! `bts console`: serves a page on loopback that shows a cluster live.
//!
//! The console is a client like any other, so a faulty replica cannot make it show false tuples.
//! Other users and web pages can reach loopback too, so every request for data must contain a random
//! token. The files of the page need none, so that an address without the token can be reloaded.

mod claims;
mod history;
mod keys;
mod overview;
mod payloads;
mod queues;
mod spaces;
mod tasks;
mod text;
mod tuples;
mod values;
mod walks;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Router;
use axum::extract::{self, FromRequestParts, Query, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use bts_client::tasks::{Handle, Tasks};
use bts_client::text::ParseError;
use bts_client::{Client, Cursor, Error, ErrorKind, Field, Space};
use bts_core::ids::SpaceName;
use futures_util::{Stream, StreamExt, stream};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{mpsc, oneshot, watch};

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::web::loopback::{self, Listener, random_text};
use history::History;
use overview::Overview;
use payloads::Side;
use spaces::Spaces;
use values::attachment;
use walks::Walks;

const SCRIPT: &str = "text/javascript; charset=utf-8";
/// The path, the media type and the text of each file of the page.
const FILES: [(&str, &str, &str); 10] = [
    (
        "/",
        "text/html; charset=utf-8",
        include_str!("page/index.html"),
    ),
    ("/style.css", "text/css", include_str!("page/style.css")),
    ("/main.js", SCRIPT, include_str!("page/main.js")),
    ("/common.js", SCRIPT, include_str!("page/common.js")),
    ("/cluster.js", SCRIPT, include_str!("page/cluster.js")),
    ("/queue.js", SCRIPT, include_str!("page/queue.js")),
    ("/task.js", SCRIPT, include_str!("page/task.js")),
    ("/browse.js", SCRIPT, include_str!("page/browse.js")),
    ("/claims.js", SCRIPT, include_str!("page/claims.js")),
    ("/timeline.js", SCRIPT, include_str!("page/timeline.js")),
];
/// The page runs only its own files, and contacts only the console. So text from the cluster cannot
/// become code.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
    frame-ancestors 'none'; base-uri 'none'; form-action 'none'";
/// The time limit of each call of the library.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The number of tasks, tuples or keys on a page.
const PAGE_ITEMS: usize = 50;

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
    /// Restarts all replicas as honest ones, and forgets the evidence.
    Repair,
    StartDemo,
    KillWorker,
    WorkerLies(bool),
}

/// The state that all requests share.
struct Site {
    client: Client,
    token: String,
    overview: watch::Receiver<Overview>,
    spaces: watch::Receiver<Spaces>,
    history: Mutex<History>,
    walks: Walks,
    /// Set when `bts up` has replaced the replicas that lied.
    is_repaired: AtomicBool,
    controls: Option<Controls>,
}

/// The query of a request. Each handler uses some of the parameters.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Parameters {
    token: String,
    space: String,
    queue: String,
    /// The id of a task, as `CLIENT/ID`.
    id: String,
    state: String,
    submitter: String,
    job: String,
    /// A part of the name of a task.
    name: String,
    /// The beginning of an id or of a key's name, a template, or a part of a space's name.
    search: String,
    cursor: String,
    side: Side,
    /// The index of a value or a file to download.
    value: usize,
    file: Option<usize>,
    /// The [digest](tuples::digest) of a tuple.
    tuple: String,
    /// Whether the page wants a value as text to show, instead of a file.
    shown: bool,
}

/// A request with its parameters.
struct Request {
    site: Arc<Site>,
    given: Parameters,
    arrived: SystemTime,
}

/// The status and the text of an error.
struct Refusal(StatusCode, String);

type Answer = Result<Response, Refusal>;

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
            overview,
            spaces: spaces.clone(),
            history: Mutex::default(),
            walks: Walks::default(),
            is_repaired: AtomicBool::new(false),
            controls,
        });
        tokio::select! {
            error = overview::keep_current(&client, sender, &site.is_repaired) => error.into(),
            never = spaces::keep_current(&client, spaces_sender) => never,
            never = history::keep_current(&client, spaces, &site.history) => never,
            never = self.listener.serve(routes(site.clone())) => never,
        }
    }
}

fn routes(site: Arc<Site>) -> Router {
    let mut routes = Router::new()
        .route("/events", get(events))
        .route("/queues", get(queues::all))
        .route("/queue", get(queues::one))
        .route("/retry-failed", post(queues::retry_failed))
        .route("/tasks", get(tasks::page))
        .route("/task", get(tasks::one))
        .route("/retry", post(tasks::retry))
        .route("/cancel", post(tasks::cancel))
        .route("/receipt.json", get(tasks::receipt))
        .route("/previews", get(payloads::previews))
        .route("/download", get(payloads::download))
        .route("/contents", get(spaces::contents))
        .route("/tuples", get(tuples::page))
        .route("/field", get(tuples::download))
        .route("/claims", get(claims::all))
        .route("/break", post(claims::break_one))
        .route("/retry-dead", post(claims::retry))
        .route("/keys", get(keys::page))
        .route("/key", get(keys::download))
        .route("/evidence.txt", get(evidence))
        .route("/press", post(press))
        .route_layer(middleware::from_fn_with_state(site.clone(), guard));
    for (path, media_type, text) in FILES {
        let file = async move || ([(header::CONTENT_TYPE, media_type)], text);
        routes = routes.route(path, get(file));
    }
    let with_policy = middleware::map_response(add_security_headers);
    routes.layer(with_policy).with_state(site)
}

impl FromRequestParts<Arc<Site>> for Request {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, site: &Arc<Site>) -> Result<Self, Refusal> {
        let Query(given) = Query::try_from_uri(&parts.uri).map_err(Refusal::bad_request)?;
        let site = Arc::clone(site);
        Ok(Self {
            site,
            given,
            arrived: SystemTime::now(),
        })
    }
}

impl Request {
    fn space(&self) -> Result<Space, Error> {
        readable_space(&self.site.client, &self.given.space)
    }

    /// Returns whether the client may replace the tuples of the space.
    fn may_change(&self) -> bool {
        let cluster = self.site.client.cluster();
        let policy = cluster.configuration().policy();
        let me = self.site.client.public_key();
        SpaceName::new(&self.given.space)
            .is_ok_and(|name| policy.may_take(&me, &name, None) && policy.may_insert(&me, &name))
    }

    fn queue(&self) -> Result<Tasks<Field, Field>, Error> {
        Ok(self.space()?.tasks(&self.given.queue))
    }

    fn task(&self) -> Result<Handle<Field>, Error> {
        Ok(self.queue()?.task(&self.given.id))
    }

    fn cursor(&self) -> Result<Option<Cursor>, Error> {
        let given = Some(&self.given.cursor).filter(|cursor| !cursor.is_empty());
        given.map(|cursor| cursor.parse()).transpose()
    }
}

/// Fails without a request if the client may not read the space, because refused requests alert the
/// operators.
fn readable_space(client: &Client, name: &str) -> Result<Space, Error> {
    let space = client.space(name)?.with_timeout(TIMEOUT);
    let cluster = client.cluster();
    let policy = cluster.configuration().policy();
    let me = client.public_key();
    if !policy.admits(&me) {
        return Err(Error::Excluded);
    }
    if SpaceName::new(name).is_ok_and(|name| !policy.may_read(&me, &name, None)) {
        let reason = "this client may not read this space".into();
        return Err(Error::Refused { reason });
    }
    Ok(space)
}

impl Refusal {
    fn bad_request(why: impl ToString) -> Self {
        Self(StatusCode::BAD_REQUEST, why.to_string())
    }

    fn not_found(why: &str) -> Self {
        Self(StatusCode::NOT_FOUND, why.into())
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let status = match (&error, error.kind()) {
            (Error::TaskGone { .. }, _) => StatusCode::NOT_FOUND,
            (_, ErrorKind::Invalid) => StatusCode::BAD_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self(status, error.to_string())
    }
}

impl From<ParseError> for Refusal {
    fn from(error: ParseError) -> Self {
        Self::bad_request(format!("invalid template: {error}"))
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.0, text::shorten_lines(&self.1)).into_response()
    }
}

/// Refuses requests without the token.
async fn guard(
    Request { site, given, .. }: Request,
    request: extract::Request,
    next: Next,
) -> Answer {
    if !loopback::is_token(&given.token, &site.token) {
        let why = "The token is wrong or missing. Open the whole address that bts has printed. It changes at each start.";
        return Err(Refusal(StatusCode::FORBIDDEN, why.into()));
    }
    bts_replica::http::authenticate(&request);
    Ok(next.run(request).await)
}

async fn add_security_headers(response: Response) -> impl IntoResponse {
    let headers = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, response)
}

/// Sends the events `overview`, `spaces` and `controls`. Each contains a whole state, so the page
/// can miss any of them.
async fn events(Request { site, given, .. }: Request) -> Response {
    let event =
        |name| move |state: Value| Ok::<_, !>(Event::default().event(name).data(state.to_string()));
    let overviews = changes(site.overview.clone()).map(|overview| overview.shown);
    let client = site.client.clone();
    let spaces = changes(site.spaces.clone())
        .map(move |spaces| spaces::show(&client, &spaces, &given.space, &given.search));
    let controls = site
        .controls
        .as_ref()
        .map(|controls| changes(controls.state.clone()));
    let all = stream::select_all([
        overviews.map(event("overview")).boxed(),
        spaces.map(event("spaces")).boxed(),
        stream::iter(controls)
            .flatten()
            .map(event("controls"))
            .boxed(),
    ]);
    Sse::new(all)
        .keep_alive(KeepAlive::default())
        .into_response()
}

fn answer(value: Value) -> Answer {
    let media_type = [(header::CONTENT_TYPE, "application/json")];
    Ok((media_type, value.to_string()).into_response())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn unix_seconds(time: SystemTime) -> f64 {
    let since_1970 = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    since_1970.as_secs_f64()
}

async fn evidence(State(site): State<Arc<Site>>) -> Response {
    let overview = site.overview.borrow();
    let proofs = overview.proofs.iter().map(|proof| proof.to_text());
    attachment("evidence.txt", proofs.collect::<String>())
}

async fn press(State(site): State<Arc<Site>>, body: String) -> Result<(), Refusal> {
    let refused = |why: String| Refusal(StatusCode::CONFLICT, why);
    let button = serde_json::from_str(&body).map_err(Refusal::bad_request)?;
    let controls = site.controls.as_ref();
    let controls =
        controls.ok_or_else(|| refused("Only the console of `bts up` has buttons.".into()))?;
    let (sender, answer) = oneshot::channel();
    // If `bts up` is ending, sending fails and drops `sender`, so `answer` fails too.
    let _ = controls.pressed.send((button, sender)).await;
    let answer = answer
        .await
        .unwrap_or_else(|_| Err("The cluster is stopping.".into()));
    if answer.is_ok() && matches!(button, Button::Repair) {
        site.is_repaired.store(true, Ordering::Relaxed);
    }
    answer.map_err(refused)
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
