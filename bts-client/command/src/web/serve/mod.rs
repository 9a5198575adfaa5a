//! `bts serve`: an HTTP/JSON gateway to the client, on a Unix socket or on loopback. `openapi.yaml`
//! describes the interface.
//!
//! If a caller disconnects, the HTTP server drops the future of its request. This cancels the
//! operation. If a cancelled take wins, the client puts the tuple back.

mod answers;
mod body;
mod claims;
mod commits;
mod data;
mod json;
mod keep_alive;
mod requests;
#[cfg(test)]
mod schemas;
mod tasks;

use std::env::{self, VarError};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bts_client::{Client, Space};
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::options::{Lists, Seconds};
use crate::output::Output;
use crate::process::signals::Signals;
use crate::value;
use crate::web::loopback::{self, Listener};
use json::{JSON, Kind, Problem};

const OPENAPI: &str = include_str!("openapi.yaml");
const PORT_WARNING: &str = "while this server does not run, another user of this host can take its port, and gets the requests with their token: --socket prevents this";
const TOKEN_LENGTH_MIN: usize = 16;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Serve {
    /// Listen on this Unix socket, which other users can neither reach nor take over
    #[arg(long, value_name = "PATH", conflicts_with = "port")]
    socket: Option<PathBuf>,
    /// TCP port on loopback. While the server is down, another user of this host can bind the port
    /// and receive the requests with their token [default: a free port]
    #[arg(long)]
    port: Option<u16>,
    /// Grace period for workers to finish their tasks and tuples after the first Ctrl-C or SIGTERM.
    /// These then return to their queues and spaces
    #[arg(long, value_name = "SECONDS", value_parser = value::seconds_or_zero, default_value = "25")]
    grace: Duration,
}

/// The state that all requests share.
struct Server {
    client: Client,
    token: String,
    size_limit: u64,
    claims: claims::Claims,
}

type Shared = State<Arc<Server>>;

impl Serve {
    pub(crate) async fn run(
        &self,
        client: &Client,
        size_limit: u64,
        output: &Output,
    ) -> Result<Exit, Failure> {
        let (given, mut signals) = (given_token()?, Signals::listen());
        let new = given.is_none().then(loopback::random_text);
        let listener = self.listen(new.as_deref(), output).await?;
        let server = Arc::new(Server {
            client: client.clone(),
            token: given.or(new).expect("one of them exists"),
            size_limit,
            claims: claims::Claims::default(),
        });
        let routes = data::routes()
            .merge(tasks::routes())
            .merge(claims::routes())
            .merge(commits::routes())
            .layer(DefaultBodyLimit::disable())
            .layer(middleware::from_fn_with_state(
                server.clone(),
                body::collect,
            ))
            .layer(middleware::from_fn(keep_alive::for_fetch))
            .layer(middleware::from_fn(refuse_query))
            .layer(middleware::from_fn_with_state(server.clone(), guard))
            .route(
                "/openapi.yaml",
                get(async || ([(header::CONTENT_TYPE, "application/yaml")], OPENAPI)),
            )
            .layer(middleware::map_response(errors_as_json))
            .with_state(server.clone());
        let stopped = async {
            signals.next().await;
            let grace = async {
                output.message("waiting for claimed tasks; Ctrl-C returns them to their queues");
                let _ = tokio::time::timeout(self.grace, signals.next()).await;
            };
            server.claims.stop(grace).await;
        };
        tokio::select! {
            () = stopped => Err(Failure::new(Exit::Interrupted, "interrupted")),
            never = server.claims.expire() => never,
            never = listener.serve(routes) => never,
        }
    }

    /// Prints how programs reach the server, with the token if it is new.
    async fn listen(&self, token: Option<&str>, output: &Output) -> Result<Listener, Failure> {
        let mut socket = None;
        let (listener, url) = match &self.socket {
            Some(path) => {
                let failed = |error| Failure::cannot("listen on", path, error);
                socket = Some(std::path::absolute(path).map_err(failed)?);
                (
                    Listener::unix(path).map_err(failed)?,
                    "http://localhost".into(),
                )
            }
            None => {
                let (listener, port) = Listener::tcp("the server", self.port).await?;
                (listener, format!("http://127.0.0.1:{port}"))
            }
        };
        let socket = socket.as_ref().map(|path| path.to_string_lossy());
        let mut line = format!("export BTS_URL={url}");
        for (name, value) in [("SOCKET", socket.as_deref()), ("TOKEN", token)] {
            if let Some(Ok(quoted)) = value.map(shlex::try_quote) {
                line += &format!(" BTS_{name}={quoted}");
            }
        }
        if output.json {
            line = json!({ "url": url, "socket": socket, "token": token }).to_string();
        }
        output.line(&line)?;
        // A token from BTS_TOKEN stays valid after the server releases the port.
        if self.port.is_some() || (socket.is_none() && token.is_none()) {
            output.message(PORT_WARNING);
        }
        Ok(listener)
    }
}

impl Server {
    fn space(&self, name: &str, timeout: Option<Seconds>) -> Result<Space, Problem> {
        let space = self.client.space(name)?;
        let mut space = space.with_size_limit(self.size_limit);
        if let Some(timeout) = timeout {
            space = space.with_timeout(timeout.0);
        }
        Ok(space)
    }

    fn writing(
        &self,
        name: &str,
        timeout: Option<Seconds>,
        ttl: Option<Seconds>,
        lists: &Lists,
    ) -> Result<Space, Problem> {
        let space = lists.apply(&self.space(name, timeout)?, |names| self.keys_of(names))?;
        Ok(ttl.map_or_else(|| space.clone(), |ttl| space.with_ttl(ttl.0)))
    }
}

fn given_token() -> Result<Option<String>, Failure> {
    let is_good = |token: &str| {
        token.len() >= TOKEN_LENGTH_MIN && token.bytes().all(|byte| byte.is_ascii_graphic())
    };
    match env::var("BTS_TOKEN") {
        Err(VarError::NotPresent) => Ok(None),
        Ok(token) if is_good(&token) => Ok(Some(token)),
        _ => {
            let message = format!(
                "BTS_TOKEN needs at least {TOKEN_LENGTH_MIN} ASCII characters without spaces; unset it to get a random token"
            );
            Err(Failure::new(Exit::Usage, message))
        }
    }
}

/// Rejects requests without the token, before their bodies are read.
async fn guard(State(server): Shared, request: Request, next: Next) -> Response {
    let given = request.headers().get(header::AUTHORIZATION);
    match given.and_then(|header| header.to_str().ok()?.split_once(' ')) {
        Some((scheme, token))
            if scheme.eq_ignore_ascii_case("bearer")
                && loopback::is_token(token, &server.token) =>
        {
            bts_replica::http::authenticate(&request);
            next.run(request).await
        }
        _ => {
            let why =
                "the token is wrong or missing: send the header `Authorization: Bearer TOKEN`";
            (
                [(header::WWW_AUTHENTICATE, "Bearer")],
                Kind::Unauthorized.because(why),
            )
                .into_response()
        }
    }
}

/// Rejects query parameters, which no endpoint accepts. Ignoring `?ttl=1` or `?if_version=1` would
/// change the meaning of the request.
async fn refuse_query(request: Request, next: Next) -> Response {
    if request.uri().query().is_none() {
        return next.run(request).await;
    }
    let why = "no request has query parameters: put them into the JSON body, and write `?` in a name as %3F";
    Kind::Invalid.because(why).into_response()
}

/// Converts axum's own errors, such as unknown paths, to the JSON error format.
async fn errors_as_json(response: Response) -> Response {
    let is_json = response
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|content_type| content_type == JSON);
    let problem = match response.status() {
        status if is_json || status.is_success() => return response,
        StatusCode::NOT_FOUND => {
            Kind::NoSuchPath.because("there is no such path: see /openapi.yaml")
        }
        StatusCode::METHOD_NOT_ALLOWED => {
            Kind::WrongMethod.because("this path needs another method: see /openapi.yaml")
        }
        _ => Kind::Invalid.because("the path is not UTF-8"),
    };
    problem.into_response()
}
