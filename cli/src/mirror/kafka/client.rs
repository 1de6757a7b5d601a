//! Sends requests to the brokers of a Kafka cluster, and keeps its layout current.

use super::connection::{Body, Connection, Response};
use super::error::Error;
use super::layout::{self, Layout};
use super::options::{Address, Options};
use super::quota::FetchLimit;
use super::sasl;
use crate::signals::say;
use pubsub_core::kafka::Api;
use pubsub_core::mirror::wire::ItemResult;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The same as in Kafka's own clients.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of idle connections to one broker.
const IDLE_MAX: usize = 32;
/// The maximum number of distinct warnings that a process prints.
const WARNINGS_MAX: usize = 1_000;

pub(super) struct Client {
    options: Options,
    /// A request takes its connection out, so that cancelling the request closes the connection.
    idle: RefCell<BTreeMap<Address, Vec<Connection>>>,
    term: Cell<u64>,
    pub(super) fetch_limit: FetchLimit,
    /// Locked during a refresh, so that concurrent callers share one.
    layout: Mutex<Option<Rc<Layout>>>,
    /// The outdated layout, until a refresh succeeds.
    previous: Cell<Option<Rc<Layout>>>,
    is_outdated: Cell<bool>,
    /// The brokers to ask for the layout. One that fails moves to the end.
    contacts: RefCell<Vec<Address>>,
    warnings: RefCell<BTreeSet<String>>,
}

impl Client {
    pub(super) fn new(options: Options) -> Self {
        Self {
            contacts: RefCell::new(options.bootstrap.clone()),
            options,
            idle: RefCell::default(),
            term: Cell::default(),
            fetch_limit: FetchLimit::default(),
            layout: Mutex::default(),
            previous: Cell::default(),
            is_outdated: Cell::new(true),
            warnings: RefCell::default(),
        }
    }

    /// Sends a request to a broker, in the first of `versions` that it supports.
    pub(super) async fn call(
        &self,
        broker: &Address,
        api: Api,
        versions: &[i16],
        body: Body<'_>,
    ) -> Result<Response, Error> {
        let response = timeout(REQUEST_TIMEOUT, self.exchange(broker, api, versions, body)).await;
        response
            .unwrap_or_else(|_| Err(Error::Failed(format!("{api:?} timed out"))))
            .map_err(|error| error.about(broker))
    }

    async fn exchange(
        &self,
        broker: &Address,
        api: Api,
        versions: &[i16],
        body: Body<'_>,
    ) -> Result<Response, Error> {
        // Brokers close connections that are idle or whose SASL session has expired. Every request
        // only reads, so it can be repeated on a new connection.
        let idle = self.idle.borrow_mut().get_mut(broker).and_then(Vec::pop);
        if let Some(mut connection) = idle {
            if let Ok(response) = connection.call(api, versions, body).await {
                self.keep(broker, connection);
                return Ok(response);
            }
            self.term.update(|term| term + 1);
        }

        let connection = timeout(CONNECT_TIMEOUT, self.connect(broker)).await;
        let mut connection =
            connection.map_err(|_| Error::Failed("connecting timed out".to_owned()))??;
        let response = connection.call(api, versions, body).await?;
        self.keep(broker, connection);
        Ok(response)
    }

    async fn connect(&self, broker: &Address) -> Result<Connection, Error> {
        let mut connection = Connection::open(broker, self.options.tls.as_ref()).await?;
        if let Some(login) = &self.options.login {
            sasl::log_in(&mut connection, login).await?;
        }
        Ok(connection)
    }

    fn keep(&self, broker: &Address, connection: Connection) {
        let mut idle = self.idle.borrow_mut();
        let connections = idle.entry(broker.clone()).or_default();
        if connections.len() < IDLE_MAX {
            connections.push(connection);
        }
    }

    /// Returns a number that changes when a log may have lost records: with a new leader, or after
    /// a restart. Kafka does not identify its processes, but no connection survives a restart.
    pub(super) fn term(&self) -> u64 {
        self.term.get()
    }

    /// Returns the broker that most recently described the cluster.
    pub(super) fn contact(&self) -> Address {
        self.contacts.borrow()[0].clone()
    }

    /// Returns the layout, which is requested again only after a partition has failed.
    pub(super) async fn layout(&self) -> Result<Rc<Layout>, Error> {
        let mut known = self.layout.lock().await;
        if self.is_outdated.replace(false)
            && let Some(outdated) = known.take()
        {
            self.previous.set(Some(outdated));
        }
        if let Some(layout) = known.as_ref() {
            return Ok(Rc::clone(layout));
        }

        let layout = Rc::new(self.request_layout().await?);
        if self
            .previous
            .take()
            .is_some_and(|it| layout.has_other_leaders(&it))
        {
            self.term.update(|term| term + 1);
        }
        self.remember(&layout);
        *known = Some(Rc::clone(&layout));
        Ok(layout)
    }

    /// Returns a layout that was requested after this call began.
    pub(super) async fn fresh_layout(&self) -> Result<Rc<Layout>, Error> {
        self.is_outdated.set(true);
        self.layout().await
    }

    /// Marks the layout as outdated if a partition failed, because its leader may have changed.
    pub(super) fn note<T>(&self, outcomes: &[ItemResult<T>]) {
        if outcomes.iter().any(Result::is_err) {
            self.is_outdated.set(true);
        }
    }

    async fn request_layout(&self) -> Result<Layout, Error> {
        let mut left = self.contacts.borrow().len();
        loop {
            let broker = self.contact();
            let response = self.call(&broker, Api::Metadata, &layout::VERSIONS, &layout::request);
            let error = match response.await {
                Ok(response) => return Ok(Layout::read(&mut response.reader(), response.version)?),
                Err(error) => error,
            };

            self.contacts.borrow_mut().rotate_left(1);
            left -= 1;
            if left == 0 || matches!(error, Error::Denied(_)) {
                return Err(error);
            }
        }
    }

    /// Adds the cluster's brokers to the contacts, and forgets those that have left it.
    fn remember(&self, layout: &Layout) {
        let mut contacts = vec![self.contact()];
        for address in self.options.bootstrap.iter().chain(layout.brokers.values()) {
            if !contacts.contains(address) {
                contacts.push(address.clone());
            }
        }
        self.idle
            .borrow_mut()
            .retain(|address, _| contacts.contains(address));
        *self.contacts.borrow_mut() = contacts;
    }

    /// Prints a warning, unless it was printed before.
    pub(super) fn warn(&self, text: &str) {
        let mut warnings = self.warnings.borrow_mut();
        if warnings.len() < WARNINGS_MAX && warnings.insert(text.to_owned()) {
            say(&format!("[WARN] {text}"));
        }
    }
}
