//! The macros that turn the tables in `calls.rs` into methods of `LeaderHandle`.

/// Defines one method of `LeaderHandle` for each row. The row
///
/// ```text
/// fn describe_job(request: JobRequest) -> JobDescription,
///     checks [check_required_name("job", &request.job)],
///     sends LeaderRequest::DescribeJob(request),
///     expects LeaderResponse::Job(response) => *response;
/// ```
///
/// makes `handle.describe_job(request).await` return a `Result<JobDescription, Error>`. If a check fails, its error is
/// the result and nothing is sent. A response that does not match the pattern is an internal error.
macro_rules! typed_calls {
    ($(
        $(#[$doc:meta])*
        fn $name:ident($($parameter:ident: $parameter_type:ty),*) -> $output:ty,
            $(checks [$($check:expr),+],)?
            sends $request:expr,
            expects $response:pat => $value:expr;
    )*) => {
        // Hidden, because applications reach `LeaderHandle` through `ef_client`, and these methods may change.
        #[doc(hidden)]
        impl LeaderHandle {$(
            $(#[$doc])*
            pub fn $name(&self, $($parameter: $parameter_type),*) -> PendingResponse<$output> {
                let validation = Ok(()) $($(.and_then(|()| $check))+)?;
                PendingResponse {
                    response: self.call_if_valid($request, validation),
                    extract: |response| match response {
                        $response => Ok($value),
                        #[allow(unreachable_patterns, reason = "some calls accept any response")]
                        other => Err(other.into_mismatch_error()),
                    },
                }
            }
        )*}
    };
}
pub(super) use typed_calls;

/// Takes the content of `$variant` out of a boxed `InsightResponse`, which a row's pattern cannot look into.
macro_rules! unbox {
    ($boxed:ident, $variant:path) => {
        match *$boxed {
            $variant(content) => content,
            other => return Err(LeaderResponse::Seen(Box::new(other)).into_mismatch_error()),
        }
    };
}
pub(super) use unbox;
