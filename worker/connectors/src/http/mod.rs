//! `'connector' = 'http'`: sends batches of rows to a web service. `body` builds the batches; `post` turns a batch into
//! a request and classifies the response.

mod body;
mod post;
mod sink;
#[cfg(test)]
pub(crate) mod testing;

pub(super) use sink::HttpSinkBuffer;
