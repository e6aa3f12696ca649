// SPDX-License-Identifier: Apache-2.0
//! One visit to a page: who looks, at which namespace, and how the page asks the broker and links to other pages.

use crate::fields::Fields;
use crate::words::{Look, Words};
use ops::admin::capabilities::Capabilities;
use ops::admin::consoles::ClusterLink;
use ops::admin::host::Pending;
use ops::admin::loss::Loss;
use ops::admin::namespaces::Namespace;
use ops::admin::users::User;
use ops::admin::{AdminError, ErrorKind, Result, Right};
use ops::alerts::{Alert, AlertState};
use ops::api::shapes::ListenerShape;
use ops::text::moment::Zone;
use ops::text::query::encoded;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::{Mutex, OnceLock, PoisonError};

/// Every address of the console starts with this path.
pub const ROOT: &str = "/console";
pub const DEFAULT_NAMESPACE: &str = "/";

/// One call of an operation of `/v1`.
#[derive(Clone, Debug)]
pub struct Request {
    /// The operation's id in the OpenAPI document.
    pub operation: &'static str,
    /// The parameters of the path, in their order.
    pub names: Vec<String>,
    /// The parameters of the query. The first value of a name counts.
    pub parameters: Vec<(&'static str, String)>,
    pub body: Value,
}

/// The operations of `/v1`, with the viewer's current rights.
pub trait Backend: Sync {
    /// True if the viewer's tags or roles admit the operation. The operation may still refuse an object.
    fn allows(&self, operation: &str) -> bool;

    /// The right that the operation demands before it looks at any object.
    fn right(&self, operation: &str) -> Option<Right>;

    fn capabilities(&self, namespace: &str) -> Capabilities;

    fn call(&self, request: Request) -> Pending<'_, Result<Value>>;

    /// Like [`Backend::call`], for an answer that goes to the viewer as a file.
    fn download(&self, request: Request) -> Pending<'_, Result<Vec<u8>>>;

    /// Counts the messages that the request would delete or skip, and changes nothing.
    fn loss(&self, request: Request) -> Pending<'_, Result<Loss>>;
}

/// A request of a user who is logged in.
pub struct Visit<'a> {
    pub backend: &'a dyn Backend,
    pub look: Look,
    pub user: &'a str,
    /// Every form sends this value back in the field `token`.
    pub token: &'a str,
    pub path: &'a str,
    pub query: Fields,
    /// The submitted form of a POST.
    pub form: Option<Fields>,
    /// Milliseconds since 1970.
    pub now_ms: u64,
    /// The browser's time zone, or else UTC.
    pub zone: Zone,
    pub listeners: &'a [ListenerShape],
    pub cluster_name: &'a str,
}

/// The answer to a visit.
pub enum Outcome {
    /// A whole document. The `error` selects the status.
    Page { html: String, error: Option<AdminError> },
    /// A change succeeded. The address lies below [`ROOT`].
    Redirect(String),
    /// A payload, which a browser must never display. The file name holds only letters, digits, `-` and `.`.
    Download { name: String, bytes: Vec<u8> },
}

pub struct View<'a> {
    visit: Visit<'a>,
    pub namespace: String,
    /// The first namespaces that the viewer may see.
    pub namespaces: Vec<String>,
    /// The consoles of other clusters.
    pub clusters: Vec<ClusterLink>,
    /// The nodes whose part the answers for this page have lacked.
    missing_nodes: Mutex<BTreeSet<u64>>,
    /// The first alerts that fire without a silence, the urgent ones first.
    pub alerts: Vec<Alert>,
    /// The file that replaces the page, once the page's list has found `export` in the address.
    pub export: OnceLock<Outcome>,
    capabilities: OnceLock<Capabilities>,
}

impl<'a> Deref for View<'a> {
    type Target = Visit<'a>;

    fn deref(&self) -> &Visit<'a> {
        &self.visit
    }
}

/// One page of a list.
pub struct List<T> {
    pub rows: Vec<T>,
    /// The same rows as JSON, from which a filter suggests values.
    pub cells: Vec<Value>,
    /// The other fields of the answer.
    pub rest: Value,
    /// The number of objects before the filter, if the operation counts objects.
    pub total: Option<u64>,
    pub matched: Option<u64>,
    pub next_after: Option<String>,
    /// The reason why a filter or the order was refused. The list then keeps its form, so that a typo can be mended.
    pub refusal: Option<String>,
}

/// A call in the making.
pub struct Ask<'a> {
    pub view: &'a View<'a>,
    pub request: Request,
}

impl<'a> View<'a> {
    /// Chooses the namespace. A foreign namespace and a missing namespace give the same error.
    pub async fn open(visit: Visit<'a>) -> (View<'a>, Result<()>) {
        let mut view = View {
            visit,
            namespace: DEFAULT_NAMESPACE.to_owned(),
            namespaces: Vec::new(),
            alerts: Vec::new(),
            clusters: Vec::new(),
            missing_nodes: Mutex::default(),
            export: OnceLock::new(),
            capabilities: OnceLock::new(),
        };
        view.clusters = view.ask("cluster_links").rows().await.unwrap_or_default();
        let alerts = view.ask("alerts").rows::<Alert>().await;
        view.alerts = alerts.into_iter().flatten().filter(|alert| alert.state == AlertState::Firing).collect();
        let listed = view.ask("namespaces").rows::<Namespace>().await;
        view.namespaces = listed.into_iter().flatten().map(|namespace| namespace.name).collect();
        let Some(wanted) = view.query.find("ns").map(str::to_owned) else {
            let own = view.ask("whoami").get::<User>().await.ok().and_then(|user| user.namespace);
            let usual = view.namespaces.iter().find(|name| *name == DEFAULT_NAMESPACE).or(view.namespaces.first());
            view.namespace = own.or(usual.cloned()).unwrap_or_else(|| DEFAULT_NAMESPACE.to_owned());
            return (view, Ok(()));
        };
        if !view.namespaces.contains(&wanted) && wanted != DEFAULT_NAMESPACE {
            if view.ask("namespace").name(&wanted).get::<Namespace>().await.is_err() {
                view.namespace = view.namespaces.first().cloned().unwrap_or_else(|| DEFAULT_NAMESPACE.to_owned());
                return (view, Err(AdminError::new(ErrorKind::NotFound, "you have no namespace of this name")));
            }
            view.namespaces.push(wanted.clone());
        }
        view.namespace = wanted;
        (view, Ok(()))
    }

    /// Shows an action's form with these values. The step `show` runs nothing.
    pub fn fill_form(&mut self, mut values: Fields) {
        values.0.insert(0, ("step".to_owned(), "show".to_owned()));
        self.visit.form = Some(values);
    }

    /// The viewer's permissions in the page's namespace.
    pub fn capabilities(&self) -> &Capabilities {
        self.capabilities.get_or_init(|| self.backend.capabilities(&self.namespace))
    }

    /// True if the viewer may run the operation on the object that `fields` describe.
    pub fn permits(&self, operation: &str, fields: &[(&str, &str)]) -> bool {
        self.backend.right(operation).is_some_and(|right| self.capabilities().permits(operation, right, fields))
    }

    pub fn t(&self, words: Words) -> &'static str {
        self.look.t(words)
    }

    /// The nodes that gave no answer to a call of this page so far.
    pub fn missing_nodes(&self) -> BTreeSet<u64> {
        self.missing_nodes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The path below the root, without slashes at its ends.
    pub fn page(&self) -> &'a str {
        self.visit.path.strip_prefix(ROOT).unwrap_or_default().trim_matches('/')
    }

    /// The name of the object that the page shows.
    pub fn name(&self) -> &str {
        self.query.get("name")
    }

    pub fn ask(&self, operation: &'static str) -> Ask<'_> {
        let parameters = vec![("namespace", self.namespace.clone())];
        let body = Value::Object(Default::default());
        Ask { view: self, request: Request { operation, names: Vec::new(), parameters, body } }
    }

    /// The address of a page in the current namespace.
    pub fn link(&self, page: &str, fields: &[(&str, &str)]) -> String {
        let is_implied = self.namespace == DEFAULT_NAMESPACE && self.query.find("ns").is_none();
        let namespace = [("ns", self.namespace.as_str())];
        let is_given = fields.iter().any(|(name, _)| *name == "ns");
        let all = fields.iter().chain(if is_implied || is_given { &[][..] } else { &namespace[..] });
        let pairs: Vec<_> = all.map(|(name, value)| format!("{}={}", encoded(name), encoded(value))).collect();
        let slash = if page.is_empty() { "" } else { "/" };
        let mark = if pairs.is_empty() { "" } else { "?" };
        format!("{ROOT}{slash}{page}{mark}{}", pairs.join("&"))
    }

    /// The fields of this page's address, without the named fields and without the notice of a finished action.
    pub fn fields_without(&self, names: &[&str]) -> Vec<(&str, &str)> {
        let fields = self.query.0.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        fields.filter(|(name, _)| !matches!(*name, "done" | "export") && !names.contains(name)).collect()
    }

    /// This page's address with other values. A list starts again at its first row, unless `after` is given.
    pub fn here(&self, changes: &[(&str, &str)]) -> String {
        let changed: Vec<_> = changes.iter().map(|(name, _)| *name).chain(["after"]).collect();
        self.link(self.page(), &[&self.fields_without(&changed)[..], changes].concat())
    }
}

impl Ask<'_> {
    pub fn name(mut self, name: &str) -> Self {
        self.request.names.push(name.to_owned());
        self
    }

    pub fn with(mut self, parameter: &'static str, value: impl ToString) -> Self {
        self.request.parameters.insert(0, (parameter, value.to_string()));
        self
    }

    /// Passes a field of the page's address on, if the field has a value.
    pub fn passing(self, field: &str, parameter: &'static str) -> Self {
        match self.view.query.get(field) {
            "" => self,
            value => self.with(parameter, value),
        }
    }

    pub fn body(mut self, body: Value) -> Self {
        self.request.body = body;
        self
    }

    pub async fn get<T: DeserializeOwned>(self) -> Result<T> {
        parse(self.call().await?)
    }

    async fn call(self) -> Result<Value> {
        let answer = self.view.backend.call(self.request).await?;
        let missing = answer["missing_nodes"].as_array().into_iter().flatten().filter_map(Value::as_u64);
        self.view.missing_nodes.lock().unwrap_or_else(PoisonError::into_inner).extend(missing);
        Ok(answer)
    }

    /// The rows of all pages, for a list whose length the broker bounds.
    pub async fn all_rows<T: DeserializeOwned>(self) -> Result<Vec<T>> {
        self.with("export", "json").rows().await
    }

    pub async fn list<T: DeserializeOwned>(self) -> Result<List<T>> {
        let mut page = self.call().await?;
        // Each list names its rows after its noun.
        let mut fields = page.as_object_mut().into_iter().flatten();
        let rows = fields.find(|(name, value)| value.is_array() && *name != "missing_nodes").map(|(_, rows)| rows);
        let cells = rows.and_then(Value::as_array_mut).map(std::mem::take).ok_or_else(AdminError::wrong_reply)?;
        let rows = parse(cells.clone().into())?;
        let [total, matched] = ["total", "matched"].map(|name| page[name].as_u64());
        let next_after = page["next_after"].as_str().map(str::to_owned);
        Ok(List { rows, cells, rest: page, total, matched, next_after, refusal: None })
    }

    /// The first rows of a list: 100, unless the call has a `limit`.
    pub async fn rows<T: DeserializeOwned>(self) -> Result<Vec<T>> {
        Ok(self.list().await?.rows)
    }
}

fn parse<T: DeserializeOwned>(value: Value) -> Result<T> {
    serde_json::from_value(value).map_err(|error| AdminError::unavailable(format!("unexpected answer: {error}")))
}
