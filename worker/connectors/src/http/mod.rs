//! `'connector' = 'http'`: sends batches of rows to a web service. `body` builds the batches; `post` turns a batch into
//! a request and classifies the response. `source` receives or polls messages, and `lookup` requests rows by key.

#[cfg(feature = "http")]
mod body;
mod connector;
#[cfg(feature = "http")]
mod lookup;
mod lookup_options;
mod options;
#[cfg(feature = "http")]
mod post;
#[cfg(feature = "http")]
pub(crate) mod sink;
mod sink_options;
mod source;
#[cfg(all(test, feature = "http"))]
pub(crate) mod testing;

pub(crate) use connector::HttpConnector;
