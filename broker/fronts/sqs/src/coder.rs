//! The two protocols of SQS, and that of SNS. All decode requests to the same structures, and
//! encode the same answers.

mod form;
mod xml;

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request;
use hyper::{Method, Response, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::body::Outgoing;
use crate::fault::{Fault, Shape};

/// Header with the action of a JSON request, `AmazonSQS.ACTION`.
pub(crate) const TARGET: HeaderName = HeaderName::from_static("x-amz-target");
/// Header that tells SDKs the code that an error had in the Query protocol.
const QUERY_ERROR: HeaderName = HeaderName::from_static("x-amzn-query-error");
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
const JSON_TYPE: &str = "application/x-amz-json-1.0";

/// The protocol that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Json,
    Query,
    /// The Query protocol with the lists and maps of SNS.
    Sns,
}

/// A request that is split into its action and parameters.
#[derive(Debug)]
pub(crate) struct Input {
    pub(crate) action: String,
    parameters: Parameters,
}

#[derive(Debug)]
enum Parameters {
    Json(Bytes),
    Form(Map<String, Value>),
}

impl Protocol {
    pub(crate) fn of(head: &request::Parts) -> Self {
        let headers = &head.headers;
        let content = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
        let is_form =
            content.is_some_and(|it| it.starts_with(b"application/x-www-form-urlencoded"));
        let has_form = match head.method {
            Method::GET => head.uri.query().is_some(),
            _ => head.method == Method::POST && is_form,
        };
        if has_form && !headers.contains_key(TARGET) {
            Self::Query
        } else {
            Self::Json
        }
    }

    /// Tells a form for SNS from one for SQS, by the version of its API.
    pub(crate) fn of_service(self, body: &[u8]) -> Self {
        let mut fields = body.split(|byte| *byte == b'&');
        let is_sns = self == Self::Query
            && fields.find(|it| it.starts_with(b"Version=")) == Some(&b"Version=2010-03-31"[..]);
        if is_sns { Self::Sns } else { self }
    }

    /// Reads the action and the parameters of a request. In old requests, `path` names the queue.
    pub(crate) fn read(self, headers: &HeaderMap, path: &str, body: Bytes) -> Result<Input, Fault> {
        if self != Self::Json {
            let (action, parameters) = match self {
                Self::Sns => form::read_sns(&body)?,
                _ => form::read(&body, path)?,
            };
            return Ok(Input {
                action,
                parameters: Parameters::Form(parameters),
            });
        }
        let target = headers.get(TARGET).and_then(|it| it.to_str().ok());
        let Some(action) = target.and_then(|it| it.strip_prefix("AmazonSQS.")) else {
            let text = "This port speaks the protocol of Amazon SQS: want a POST with the header \
                        X-Amz-Target: AmazonSQS.ACTION";
            return Err(Fault::new(Shape::InvalidAction, text));
        };
        Ok(Input {
            action: action.to_owned(),
            parameters: Parameters::Json(body),
        })
    }

    /// Encodes an answer. `content` is null if the action has none.
    pub(crate) fn answer(self, action: &str, content: &Value, id: &str) -> Response<Outgoing> {
        let bytes = match self {
            Self::Json if content.is_null() => b"{}".to_vec(),
            Self::Json => content.to_string().into_bytes(),
            Self::Query => xml::answer(action, content, id).into_bytes(),
            Self::Sns => xml::answer_sns(action, content, id).into_bytes(),
        };
        self.response(StatusCode::OK, bytes, id)
    }

    /// Encodes an error.
    pub(crate) fn fault(self, fault: &Fault, id: &str) -> Response<Outgoing> {
        let (name, code, status) = fault.shape.parts();
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_REQUEST);
        let at = if fault.shape.is_of_sender() {
            "Sender"
        } else {
            "Receiver"
        };
        if self != Self::Json {
            let text = xml::fault(self, at, code, &fault.message, id);
            return self.response(status, text.into_bytes(), id);
        }
        let body = json!({
            "__type": format!("com.amazonaws.sqs#{name}"),
            "message": fault.message,
        });
        let mut response = self.response(status, body.to_string().into_bytes(), id);
        if let Ok(value) = HeaderValue::try_from(format!("{code};{at}")) {
            response.headers_mut().insert(QUERY_ERROR, value);
        }
        response
    }

    fn response(self, status: StatusCode, bytes: Vec<u8>, id: &str) -> Response<Outgoing> {
        let mut response = Response::new(Outgoing::new(bytes));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        let content = match self {
            Self::Json => JSON_TYPE,
            Self::Query | Self::Sns => "text/xml",
        };
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content));
        if let Ok(id) = HeaderValue::try_from(id) {
            headers.insert(REQUEST_ID, id);
        }
        response
    }
}

impl Input {
    /// Decodes the parameters.
    ///
    /// # Errors
    /// `UnsupportedOperation` names a parameter that Millrace does not know.
    pub(crate) fn read<T: DeserializeOwned>(self) -> Result<T, Fault> {
        let read = match self.parameters {
            Parameters::Json(body) if body.is_empty() => serde_json::from_slice(b"{}"),
            Parameters::Json(body) => serde_json::from_slice(&body),
            Parameters::Form(parameters) => serde_json::from_value(Value::Object(parameters)),
        };
        read.map_err(|error| {
            let text = error.to_string();
            if text.starts_with("unknown field") {
                let name = text.split('`').nth(1).unwrap_or_default();
                let text = format!("{} does not support the parameter {name}.", self.action);
                return Fault::unsupported(text);
            }
            let text = format!("The parameters of {} cannot be read: {text}", self.action);
            Fault::new(Shape::InvalidParameterValue, text)
        })
    }
}
