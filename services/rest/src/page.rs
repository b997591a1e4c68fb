//! Cursor-based pagination of lists.

use axum::{
    http::{HeaderValue, header, request::Parts},
    response::Response,
};
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::{
    error::{Error, Result},
    input::{Json, Params, Query},
    output::{Output, View, describe_header},
};

const MAX_LIMIT: u32 = 1_000;

/// The page that a request asks for.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Position {
    /// The maximum number of items in the response.
    #[serde(default = "default_limit")]
    #[schemars(range(min = 1, max = MAX_LIMIT))]
    pub(crate) limit: u32,
    /// Where to continue: the cursor from the previous response.
    pub(crate) cursor: Option<String>,
}

fn default_limit() -> u32 {
    100
}

impl Position {
    /// The cursor of a list that is ordered by ID, or 0 for the first page.
    pub(crate) fn id(&self) -> Result<u64> {
        self.cursor.as_deref().map_or(Ok(0), |cursor| cursor.parse().map_err(|_| invalid_cursor()))
    }

    /// Cuts `items`, which start at the cursor, to the limit. Returns the next cursor if any were removed.
    pub(crate) fn cut<T>(&self, items: &mut Vec<T>, key: impl Fn(&T) -> String) -> Option<String> {
        let has_more = items.len() > self.limit as usize;
        items.truncate(self.limit as usize);
        items.last().filter(|_| has_more).map(key)
    }

    /// Reduces a complete list to the page of the items that are `wanted`. Returns the next cursor.
    pub(crate) fn select<T>(
        &self,
        items: &mut Vec<T>,
        key: impl Fn(&T) -> String,
        wanted: impl FnMut(&T) -> bool,
    ) -> Result<Option<String>> {
        if let Some(cursor) = &self.cursor {
            let last = items.iter().position(|item| key(item) == *cursor);
            items.drain(..=last.ok_or_else(invalid_cursor)?);
        }
        items.retain(wanted);
        Ok(self.cut(items, key))
    }
}

fn invalid_cursor() -> Error {
    Error::invalid(
        "cursor",
        "is not valid, or its item was removed; start again from the first page",
    )
}

/// The parameters of a list: a position, and filters that are the fields of `T`.
pub(crate) struct Paged<T>(pub(crate) Position, pub(crate) T);

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Params for Paged<T> {
    fn parse(query: &str) -> Result<Self> {
        let Query(position) = Query::<Position>::parse(query)?;
        if !(1..=MAX_LIMIT).contains(&position.limit) {
            return Err(Error::invalid("limit", format!("must be 1 to {MAX_LIMIT}")));
        }
        let filters = without(query, &["limit", "cursor"]).finish();
        Ok(Paged(position, Query::parse(&filters)?.0))
    }

    fn describe(schemas: &mut SchemaGenerator) -> Vec<Value> {
        [Query::<T>::describe(schemas), Query::<Position>::describe(schemas)].concat()
    }
}

fn without(query: &str, names: &[&str]) -> form_urlencoded::Serializer<'static, String> {
    let pairs = form_urlencoded::parse(query.as_bytes());
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(pairs.filter(|(name, _)| !names.contains(&&**name)));
    query
}

/// One page of a list.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub(crate) struct Page<T> {
    #[serde(flatten)]
    list: T,
    /// The `cursor` parameter for the next page. It is absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_cursor: Option<String>,
}

/// A response body, and the cursor for its `Link` header.
pub(crate) struct Linked<T>(pub(crate) T, pub(crate) Option<String>);

/// A page that has its cursor both in the body and in the `Link` header.
pub(crate) fn page<T>(list: T, next_cursor: Option<String>) -> Linked<Page<T>> {
    Linked(Page { list, next_cursor: next_cursor.clone() }, next_cursor)
}

impl<T: View> Output for Linked<T> {
    fn respond(self, request: &Parts) -> Response {
        let mut response = Json(self.0).respond(request);
        if let Some(cursor) = self.1 {
            let query = request.uri.query().unwrap_or_default();
            let query = without(query, &["cursor"]).append_pair("cursor", &cursor).finish();
            let link = format!("<{}?{query}>; rel=\"next\"", request.uri.path());
            let link = HeaderValue::try_from(link).expect("the URL is percent-encoded");
            response.headers_mut().insert(header::LINK, link);
        }
        response
    }

    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let mut responses = <Json<T> as Output>::describe(schemas);
        responses["200"]["headers"]["Link"] = describe_header(
            "The relative URL of the next page, with `rel=\"next\"`. It is absent on the last page.",
        );
        responses
    }
}
