//! Resolves connector options that reference site labels or secrets instead of plain values. Both are substituted when
//! a task is deployed; see [`DeferredOptions`].
//!
//! For example, `'url' = 'mqtt://${site:broker}'` takes the label `broker` of this worker's site, and `${secret:key}`
//! reads a secret. Such options are *deferred*: the plan holds their raw strings, which are parsed again here.

use crate::config::WorkerConfig;
use crate::connector;
use crate::error::{Error, Result};
use crate::secrets::{HiddenSecrets, SecretResolver};
use ef_proto::connector::TableFormat;
use ef_proto::connector::{DeferredOptions, OptionError, SITE};
use ef_proto::features::CLUSTER;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{LookupJoin, Plan, Sink, Source};
use ef_proto::redaction::hide_in_logs;
use ef_proto::secret::TemplateReference;
use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeMap;

/// Replaces the references to site labels and secrets in connector options with their values.
pub(super) struct ConnectorOptionResolver<'a> {
    site: &'a str,
    labels: &'a BTreeMap<String, String>,
    /// It also hides the job's credentials and the substituted values, because connectors do not know that they are secrets.
    secrets: SecretResolver,
    deferred: &'a [DeferredOptions],
    has_missing_reference: Cell<bool>,
}

impl<'a> ConnectorOptionResolver<'a> {
    /// Creates the resolver. `deferred` lists the plan's options that contain references.
    pub fn new(config: &'a WorkerConfig, deferred: &'a [DeferredOptions]) -> ConnectorOptionResolver<'a> {
        let WorkerConfig { site, labels, secrets, .. } = config;
        ConnectorOptionResolver {
            site,
            labels,
            secrets: secrets.for_deployment(HiddenSecrets::default()),
            deferred,
            has_missing_reference: Cell::new(false),
        }
    }

    /// Also hides the credentials that the coordinator has found in the job's SQL and variables, in this process's log too.
    pub fn with_credentials_of(mut self, plan: &Plan) -> ConnectorOptionResolver<'a> {
        if CLUSTER {
            let credentials = plan.hidden_values();
            credentials.iter().for_each(|(value, replacement)| hide_in_logs(value, replacement));
            self.secrets = self.secrets.for_deployment(credentials);
        }
        self
    }

    /// Whether a secret or site label was not found.
    pub fn has_missing_reference(&self) -> bool {
        self.has_missing_reference.get()
    }

    pub fn resolve_source_options<'s>(&self, id: OperatorId, source: &'s Source) -> Result<Cow<'s, Source>> {
        let Some(deferred) = self.find_deferred_options(id) else { return Ok(Cow::Borrowed(source)) };
        let (connector, mut format) = deferred
            .source(&source.connector, &|reference| self.resolve_reference(reference), connector::parse_source)
            .map_err(invalid_option_error)?;
        // Whether changes apply by primary key was decided by the planner, so parsing the options does not restore it.
        if let Some(parsed) = &mut format {
            parsed.set_keyed(source.format.as_ref().is_some_and(TableFormat::is_keyed));
        }
        Ok(Cow::Owned(Source { connector, format, ..source.clone() }))
    }

    pub fn resolve_sink_options<'s>(&self, id: OperatorId, sink: &'s Sink) -> Result<Cow<'s, Sink>> {
        let Some(deferred) = self.find_deferred_options(id) else { return Ok(Cow::Borrowed(sink)) };
        let (connector, format) = deferred
            .sink(&sink.connector, &|reference| self.resolve_reference(reference), connector::parse_sink)
            .map_err(invalid_option_error)?;
        Ok(Cow::Owned(Sink { connector, format, ..sink.clone() }))
    }

    pub fn resolve_lookup_options<'s>(&self, id: OperatorId, join: &'s LookupJoin) -> Result<Cow<'s, LookupJoin>> {
        let Some(deferred) = self.find_deferred_options(id) else { return Ok(Cow::Borrowed(join)) };
        let planned = (&join.connector, &join.options);
        let (connector, format, options) = deferred
            .lookup(planned, &|reference| self.resolve_reference(reference), connector::parse_lookup)
            .map_err(invalid_option_error)?;
        Ok(Cow::Owned(LookupJoin { connector, format, options, ..join.clone() }))
    }

    /// The resolver through which the deployment's connectors read secrets, and which therefore redacts its messages.
    pub fn secrets(&self) -> &SecretResolver {
        &self.secrets
    }

    fn find_deferred_options(&self, id: OperatorId) -> Option<&'a DeferredOptions> {
        self.deferred.iter().find(|deferred| deferred.operator == id)
    }

    fn resolve_reference(&self, reference: TemplateReference<'_>) -> std::result::Result<String, String> {
        self.look_up_reference(reference).inspect_err(|_| self.has_missing_reference.set(true))
    }

    fn look_up_reference(&self, reference: TemplateReference<'_>) -> std::result::Result<String, String> {
        match reference {
            TemplateReference::Secret(name) => self.secrets.value(name).map_err(|error| error.message),
            TemplateReference::Site(name) => match self.labels.get(name) {
                Some(value) => Ok(value.clone()),
                None if name == SITE && !self.site.is_empty() => Ok(self.site.to_owned()),
                None => Err(format!("this site has no label `{name}`; start it with --label {name}=VALUE")),
            },
        }
    }
}

fn invalid_option_error(error: OptionError) -> Error {
    Error::invalid(error.message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::connector::SourceConnector;
    use ef_proto::schema::{DataType, Field, Schema};

    const ID: OperatorId = OperatorId(7);

    fn planned(options: &[(&str, &str)]) -> (Source, DeferredOptions) {
        let options = options.iter().map(|(key, text)| (key.to_string(), text.to_string())).collect();
        let physical = Schema::new(vec![Field::new("device", DataType::String, true)]);
        let mut given = DeferredOptions::new("readings", &options, &physical, &[]);
        let ((connector, format), left) = given.sample(connector::parse_source).expect("it can be planned");
        left.finish().expect("all options are known");
        given.operator = ID;
        let source = Source {
            table: "readings".into(),
            connector,
            format,
            physical,
            metadata: vec![],
            project: vec![],
            watermark: None,
        };
        (source, given)
    }

    /// Resolves a source's options on a worker at site `plant-oslo`.
    fn filled(
        options: &[(&str, &str)],
        labels: &[(&str, &str)],
        secrets: &SecretResolver,
    ) -> (Result<Source>, SecretResolver) {
        let (source, given) = planned(options);
        let labels = labels.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let values = ConnectorOptionResolver {
            site: "plant-oslo",
            labels: &labels,
            secrets: secrets.for_deployment(HiddenSecrets::default()),
            deferred: &[given],
            has_missing_reference: Cell::new(false),
        };
        (values.resolve_source_options(ID, &source).map(Cow::into_owned), values.secrets().clone())
    }

    #[test]
    fn a_source_gets_the_labels_and_the_name_of_the_site() {
        let options = [
            ("connector", "mqtt"),
            ("url", "mqtt://${site:broker}"),
            ("topic", "${site:area}/+/reading;${site:site}/#"),
            ("format", "json"),
        ];
        let labels = [("broker", "10.1.0.5:1884"), ("area", "hall-2")];
        let source = filled(&options, &labels, &SecretResolver::default()).0.expect("both labels are there");
        let SourceConnector::Mqtt(mqtt) = &source.connector else { panic!("{source:?}") };
        assert_eq!((mqtt.connection.brokers[0].host.as_str(), mqtt.connection.brokers[0].port), ("10.1.0.5", 1884));
        assert_eq!(mqtt.filters, ["hall-2/+/reading", "plant-oslo/#"]);
    }

    #[test]
    fn errors_name_the_option_and_omit_secrets() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(directory.path().join("size"), "hunter2").expect("it is ours");
        let secrets = SecretResolver::new(Some(directory.path().into()));
        let base = [("connector", "filesystem"), ("format", "json"), ("path", "in")];
        for (key, text, labels, expected) in [
            (
                "path",
                "${site:dir}",
                &[][..],
                "option 'path': this site has no label `dir`; start it with --label dir=VALUE",
            ),
            (
                "path",
                "${site:dir}",
                &[("dir", "s3://x")][..],
                "found 's3://x', expected a local file, directory or glob",
            ),
            (
                "source.split-size",
                "${secret:size}",
                &[][..],
                "option 'source.split-size': found '${secret:size}', expected",
            ),
            ("source.split-size", "${secret:none}", &[][..], "secret 'none': there is no file"),
        ] {
            let mut options: BTreeMap<&str, &str> = base.into();
            options.insert(key, text);
            let options: Vec<_> = options.into_iter().collect();
            let error = filled(&options, labels, &secrets).0.expect_err(expected).message;
            assert!(error.contains("table `readings`") && error.contains(expected), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn substituted_value_is_not_interpreted() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(directory.path().join("size"), "hunter2").expect("it is ours");
        let secrets = SecretResolver::new(Some(directory.path().into()));
        let files = [("connector", "filesystem"), ("format", "json"), ("path", "/in/${site:dir}/x")];
        for value in
            ["it's \"a\"", "a\nb", "${dir}", "${secret:size}", "${site:dir}", "${secret:", "'); DROP TABLE a; --"]
        {
            let source = filled(&files, &[("dir", value)], &secrets).0.expect(value);
            let SourceConnector::Filesystem(files) = &source.connector else { panic!("{source:?}") };
            assert_eq!(files.path, format!("/in/{value}/x"));
        }
        // The MQTT connector resolves secrets in `username` itself, so they must not be substituted beforehand.
        let broker = [
            ("connector", "mqtt"),
            ("url", "mqtts://b"),
            ("topic", "t"),
            ("format", "json"),
            ("username", "${site:user}"),
        ];
        let user = |value| filled(&broker, &[("user", value)], &secrets).0;
        assert!(user("$it's {me}").is_ok());
        for value in ["${secret:size}", "${secret:"] {
            let error = user(value).expect_err(value).message;
            assert!(
                error.contains("option 'username': the value substituted for a placeholder contains '${secret:'"),
                "{error}"
            );
        }
    }

    #[test]
    fn secrets_that_were_filled_in_are_hidden_in_errors() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(directory.path().join("dir"), "hunter2").expect("it is ours");
        let options = [("connector", "filesystem"), ("format", "json"), ("path", "/data/${secret:dir}/in")];
        let (source, hidden) = filled(&options, &[], &SecretResolver::new(Some(directory.path().into())));
        let source = source.expect("the secret is there");
        let SourceConnector::Filesystem(files) = &source.connector else { panic!("{source:?}") };
        assert_eq!(files.path, "/data/hunter2/in");

        let mut message = "cannot read /data/hunter2/in".to_owned();
        hidden.for_deployment(HiddenSecrets::default()).hide_in_place(&mut message);
        assert!(message.contains("hunter2"), "another job's errors must not show which words are secrets");
        hidden.hide_in_place(&mut message);
        assert_eq!(message, "cannot read /data/***/in");
    }
}
