//! Random connectors, with their formats.

use super::*;
use crate::secret::SecretTemplate;

impl RandomPlanGenerator {
    fn column(&mut self) -> DatagenField {
        let (distinct, null_rate) = (self.option(RandomPlanGenerator::number), self.float());
        let column = match self.below(7) {
            0 => DatagenField::Integer { min: self.signed(), max: self.signed(), distinct, null_rate },
            1 => DatagenField::Float { min: self.float(), max: self.float(), distinct, null_rate },
            2 => DatagenField::Text { length: self.bits() as u32, distinct, null_rate },
            3 => DatagenField::Past { max_past_ms: self.number(), null_rate },
            4 => DatagenField::Any { length: self.bits() as u32, null_rate },
            5 => DatagenField::Sequence { start: self.signed(), end: self.signed() },
            _ => DatagenField::EventTime {
                start_ms: self.option(RandomPlanGenerator::signed),
                step_us: self.number(),
                disorder_ms: self.number(),
            },
        };
        self.saw_column(column)
    }

    fn described(&mut self) -> ConnectorSpec {
        ConnectorSpec {
            name: self.text(),
            options: self.list(4, |g| (g.text(), g.text())).into_iter().collect(),
            columns: self.schema(),
            primary_key: self.list(3, RandomPlanGenerator::text),
            identity: self.text(),
            text: self.text(),
        }
    }

    pub fn source_connector(&mut self) -> SourceConnector {
        let connector = match self.below(7) {
            5 => SourceConnector::Described(SourceSpec {
                connector: self.described(),
                bounded: self.flag(),
                changelog: self.flag(),
            }),
            0 => SourceConnector::Filesystem(FilesystemSourceOptions {
                path: self.text(),
                monitor_interval_ms: self.option(RandomPlanGenerator::number),
                compression: self.any(),
                split_bytes: self.number(),
                keep_truncated: self.option(RandomPlanGenerator::flag),
            }),
            2 => SourceConnector::Datagen(DatagenOptions {
                rows_per_second: self.option(RandomPlanGenerator::number),
                number_of_rows: self.option(RandomPlanGenerator::number),
                seed: self.number(),
                fields: self.list(5, RandomPlanGenerator::column),
            }),
            1 => SourceConnector::Kafka(self.kafka_source()),
            3 => SourceConnector::Mqtt(self.mqtt_source()),
            4 => SourceConnector::Bridge(BridgeSourceOptions {
                stream: self.text(),
                token: None,
                listen: self.text(),
                on_gap: self.any(),
                max_behind_ms: None,
                follows_clock: false,
                time_sources: Vec::new(),
                row_time: None,
                max_hold_ms: self.option(RandomPlanGenerator::number),
                sites: self.list(3, RandomPlanGenerator::text),
                excluded: self.list(3, RandomPlanGenerator::text),
            }),
            _ => SourceConnector::Nexmark(NexmarkOptions {
                table: self.option(RandomPlanGenerator::any),
                events: self.option(RandomPlanGenerator::number),
                event_rate: self.number(),
                rows_per_second: self.option(RandomPlanGenerator::number),
                seed: self.number(),
                base_time_ms: self.signed(),
                disorder_ms: self.number(),
            }),
        };
        self.saw_source(connector)
    }

    fn kafka_client(&mut self) -> KafkaClientOptions {
        let template = |g: &mut RandomPlanGenerator| {
            let text = g.text();
            let text = if g.flag() { text } else { format!("{text}${{secret:a.b}}") };
            SecretTemplate::parse(&text).expect("well-formed")
        };
        KafkaClientOptions { bootstrap: self.text(), properties: self.list(3, |g| (g.text(), template(g))) }
    }

    fn kafka_source(&mut self) -> KafkaSourceOptions {
        let offsets = |g: &mut RandomPlanGenerator| g.list(3, |g| (g.bits() as i32, g.signed()));
        let topics = match self.flag() {
            true => KafkaTopics::Names(self.list(3, RandomPlanGenerator::text)),
            false => KafkaTopics::Pattern(self.text()),
        };
        let startup = match self.below(5) {
            0 => KafkaStartupMode::Earliest,
            1 => KafkaStartupMode::Latest,
            2 => KafkaStartupMode::Group,
            3 => KafkaStartupMode::Timestamp(self.signed()),
            _ => KafkaStartupMode::Offsets(offsets(self)),
        };
        let bounded = match self.below(5) {
            0 => KafkaBoundedMode::Unbounded,
            1 => KafkaBoundedMode::Latest,
            2 => KafkaBoundedMode::Group,
            3 => KafkaBoundedMode::Timestamp(self.signed()),
            _ => KafkaBoundedMode::Offsets(offsets(self)),
        };
        KafkaSourceOptions {
            client: self.kafka_client(),
            topics: self.saw_topics(topics),
            group: self.option(RandomPlanGenerator::text),
            reset: self.option(RandomPlanGenerator::any),
            startup: self.saw_startup(startup),
            bounded: self.saw_bounded(bounded),
            discovery_ms: self.option(RandomPlanGenerator::number),
            key: self.option(|g| KafkaKeyOptions {
                format: g.format(),
                columns: g.list(3, RandomPlanGenerator::index),
                prefix: g.text(),
            }),
            value_has_key: self.flag(),
        }
    }

    fn kafka_sink(&mut self) -> KafkaSinkOptions {
        KafkaSinkOptions {
            topic: self.text(),
            client: self.kafka_client(),
            upsert: self.flag(),
            key_format: self.option(RandomPlanGenerator::format),
            key_fields: self.list(3, RandomPlanGenerator::text),
            key_prefix: self.text(),
            value_format: self.format(),
            value_has_key: self.flag(),
            guarantee: self.any(),
            id_prefix: self.text(),
            partitioner: self.any(),
            spool_bytes: self.number(),
            marker_lost: self.any(),
            allow_rewind: self.flag(),
        }
    }

    pub fn sink_connector(&mut self) -> SinkConnector {
        let connector = match self.below(10) {
            5 => SinkConnector::Kafka(Box::new(self.kafka_sink())),
            0 => SinkConnector::Filesystem(FilesystemSinkOptions {
                path: self.text(),
                rolling_bytes: self.number(),
                rolling_interval_ms: self.number(),
                compression: self.any(),
                allows_rewind: false,
            }),
            1 => SinkConnector::Print { prefix: self.option(RandomPlanGenerator::text) },
            2 => SinkConnector::Stdout,
            3 => SinkConnector::Redis(self.redis_sink()),
            4 => SinkConnector::Http(self.http_sink()),
            6 => SinkConnector::Mqtt(self.mqtt_sink()),
            7 => SinkConnector::Bridge(BridgeSinkOptions {
                stream: self.text(),
                token: None,
                site: self.text(),
                address: self.text(),
                log_bytes: self.number(),
                drops_oldest: self.flag(),
                rate_limit: self.option(RandomPlanGenerator::number),
                urgent: self.flag(),
                allows_rewind: false,
                readers: crate::connector::BridgeReaders { keep_state: self.flag(), fill_gaps: self.flag() },
            }),
            9 => SinkConnector::Described(SinkSpec {
                connector: self.described(),
                changelog: self.any(),
                guarantee: self.any(),
            }),
            _ => SinkConnector::Blackhole,
        };
        self.saw_sink(connector)
    }

    fn template(&mut self) -> SecretTemplate {
        let text = self.text();
        SecretTemplate::parse(&if self.flag() { text + "${secret:a.b}" } else { text }).expect("well-formed")
    }

    fn redis_server(&mut self) -> RedisServerOptions {
        RedisServerOptions {
            host: self.text(),
            port: self.bits() as u16,
            database: self.bits() as u32,
            tls: self.flag(),
            ca: None,
            username: self.option(RandomPlanGenerator::template),
            password: self.option(RandomPlanGenerator::template),
            connect_timeout_ms: self.number(),
            command_timeout_ms: self.number(),
        }
    }

    fn redis_sink(&mut self) -> RedisSinkOptions {
        RedisSinkOptions {
            server: self.redis_server(),
            mode: self.any(),
            key: self.option(RandomPlanGenerator::text),
            primary_key: Vec::new(),
            key_from_primary_key: false,
            key_prefix: self.text(),
            key_separator: self.text(),
            ttl_ms: self.option(RandomPlanGenerator::number),
            stream_maxlen: self.option(RandomPlanGenerator::number),
            flush_rows: self.number(),
            flush_interval_ms: self.number(),
            exactly_once: self.flag(),
            max_retries: self.option(|g| g.bits() as u32),
            on_client_error: Default::default(),
        }
    }

    fn http_sink(&mut self) -> HttpSinkOptions {
        HttpSinkOptions {
            url: self.template(),
            method: self.any(),
            body: self.any(),
            headers: self.list(3, |g| (g.text(), g.template())),
            batch_rows: self.number(),
            batch_bytes: self.number(),
            batch_interval_ms: self.number(),
            max_retries: self.option(|g| g.bits() as u32),
            on_client_error: self.any(),
            ca: None,
            idempotency_header: self.option(RandomPlanGenerator::text),
            connect_timeout_ms: self.number(),
            request_timeout_ms: self.number(),
        }
    }

    fn mqtt(&mut self) -> MqttConnectionOptions {
        MqttConnectionOptions {
            brokers: self.list(3, |make| MqttBroker {
                host: make.text(),
                port: make.below(65_536) as u16,
                tls: make.below(2) == 1,
            }),
            version: self.any(),
            client_id: self.option(RandomPlanGenerator::text),
            username: self.option(RandomPlanGenerator::template),
            password: self.option(RandomPlanGenerator::template),
            ca: self.option(RandomPlanGenerator::template),
            certificate: self.option(RandomPlanGenerator::template),
            key: self.option(RandomPlanGenerator::template),
            session_expiry_ms: self.number(),
            keep_alive_ms: self.number(),
            inflight: self.below(65_536) as u16,
        }
    }

    fn mqtt_source(&mut self) -> MqttSourceOptions {
        MqttSourceOptions {
            connection: self.mqtt(),
            filters: self.list(3, RandomPlanGenerator::text),
            qos: self.below(3) as u8,
            group: self.option(RandomPlanGenerator::text),
            dedup: self.option(|make| {
                let key = match make.below(2) {
                    0 => MqttDedupKey::Column(make.text()),
                    _ => MqttDedupKey::UserProperty(make.text()),
                };
                MqttDedup { key: make.saw_key(key), window_ms: make.number(), bytes: make.number() }
            }),
            ack: self.any(),
            log_bytes: self.number(),
            on_gap: self.any(),
            linger_ms: None,
            sync_interval_ms: None,
            prefers_qos_2: false,
            is_pooled: false,
            deletes_on_empty: false,
            key_columns: Vec::new(),
        }
    }

    fn mqtt_sink(&mut self) -> MqttSinkOptions {
        MqttSinkOptions {
            connection: self.mqtt(),
            topic: self.text(),
            qos: self.below(3) as u8,
            retain: self.below(2) == 1,
            message_expiry_ms: self.option(RandomPlanGenerator::number),
            content_type: self.option(RandomPlanGenerator::text),
            user_properties: self.list(3, |make| (make.text(), make.text())),
            flush_timeout_ms: self.number(),
        }
    }

    fn spelling(&mut self) -> TimeParseOptions {
        TimeParseOptions {
            date_order: self.option(RandomPlanGenerator::any),
            epoch_unit: self.option(RandomPlanGenerator::any),
        }
    }

    fn json(&mut self) -> JsonOptions {
        JsonOptions {
            on_error: self.any(),
            timestamps: self.any(),
            spelling: self.spelling(),
            charset: self.any(),
            records: self.list(3, RandomPlanGenerator::text),
            items: self.list(3, RandomPlanGenerator::text),
            senml: self.flag(),
            non_finite: self.option(RandomPlanGenerator::any),
            needs_all: self.flag(),
        }
    }

    fn avro(&mut self) -> AvroOptions {
        AvroOptions { on_error: self.any(), legacy_timestamps: self.flag() }
    }

    fn registry_auth(&mut self) -> SchemaRegistryAuth {
        let template = || SecretTemplate::parse("a${secret:b}").expect("the name of a secret");
        match self.below(3) {
            0 => SchemaRegistryAuth::None,
            1 => SchemaRegistryAuth::Basic(template()),
            _ => SchemaRegistryAuth::Bearer(template()),
        }
    }

    fn generate_confluent_options(&mut self) -> AvroConfluentOptions {
        AvroConfluentOptions {
            avro: self.avro(),
            url: self.text(),
            subject: self.option(RandomPlanGenerator::text),
            auth: self.registry_auth(),
            schema: self.option(RandomPlanGenerator::text),
        }
    }

    pub fn format(&mut self) -> TableFormat {
        let format = match self.below(11) {
            9 => TableFormat::CanalJson(crate::connector::CanalJsonOptions {
                json: self.json(),
                database_pattern: self.option(RandomPlanGenerator::text),
                table_pattern: self.option(RandomPlanGenerator::text),
            }),
            8 => TableFormat::Telemetry(TelemetryOptions {
                sparkplug: crate::connector::telemetry::SparkplugOptions {
                    skips_commands: self.flag(),
                    keeps_aliases: self.flag(),
                    requests_rebirth: self.flag(),
                    is_partial: false,
                },
                format: self.any(),
                on_error: self.any(),
                epoch_unit: self.option(RandomPlanGenerator::any),
                pattern: self.text(),
            }),
            0 => TableFormat::Json(self.json()),
            3 => TableFormat::Raw(RawOptions {
                charset: self.any(),
                on_error: self.any(),
                big_endian: self.flag(),
                text: self.option(RandomPlanGenerator::flag),
            }),
            4 => TableFormat::DebeziumJson(DebeziumJsonOptions {
                json: self.json(),
                schema_include: self.flag(),
                is_keyed: self.flag(),
            }),
            5 => TableFormat::Protobuf(ProtobufOptions {
                on_error: self.any(),
                message: self.text(),
                descriptor: self.text(),
                read_defaults: self.flag(),
                null_string: self.text(),
            }),
            6 => TableFormat::Avro(self.avro()),
            7 => TableFormat::AvroConfluent(self.generate_confluent_options()),
            10 => TableFormat::DebeziumAvro(crate::connector::DebeziumAvroOptions {
                confluent: self.generate_confluent_options(),
                is_keyed: self.flag(),
            }),
            1 => TableFormat::Csv(CsvOptions {
                on_error: self.any(),
                delimiter: self.bits() as u8,
                quote: self.option(|g| g.bits() as u8),
                escape: self.option(|g| g.bits() as u8),
                null_literal: self.option(RandomPlanGenerator::text),
                comments: self.flag(),
                header: self.flag(),
                reading: CsvReadOptions {
                    charset: self.any(),
                    find_delimiter: self.flag(),
                    find_header: self.flag(),
                    skip_lines: self.bits() as u32,
                    decimal: self.option(RandomPlanGenerator::any),
                },
                spelling: self.spelling(),
                items: self.option(|g| g.bits() as u8),
                escapes_formulas: self.flag(),
            }),
            _ => TableFormat::ChangelogJson(self.json()),
        };
        self.saw_format(format)
    }

    pub fn lookup_connector(&mut self) -> LookupConnector {
        let connector = match self.below(3) {
            0 => LookupConnector::Described(LookupSpec {
                connector: self.described(),
                keys: self.list(3, RandomPlanGenerator::text),
            }),
            1 => LookupConnector::Redis(RedisLookupOptions {
                server: self.redis_server(),
                mode: self.any(),
                key_prefix: self.text(),
                key_separator: self.text(),
            }),
            _ => LookupConnector::Http(HttpLookupOptions {
                ca: None,
                url: self.template(),
                headers: self.list(3, |g| (g.text(), g.template())),
                connect_timeout_ms: self.number(),
                request_timeout_ms: self.number(),
                response_bytes_max: self.number(),
            }),
        };
        self.saw_lookup(connector)
    }

    pub fn lookup_options(&mut self) -> LookupOptions {
        LookupOptions {
            cache: self.option(|g| LookupCacheOptions {
                rows_max: g.option(RandomPlanGenerator::number),
                bytes_max: g.number(),
                expire_after_write_ms: g.option(RandomPlanGenerator::number),
                expire_after_access_ms: g.option(RandomPlanGenerator::number),
                missing_keys: g.flag(),
            }),
            max_retries: self.bits() as u32,
            capacity: self.bits() as u32,
            timeout_ms: self.number(),
            missing_retries: self.bits() as u32,
            missing_delay_ms: self.number(),
        }
    }

    pub fn lookup_key(&mut self) -> LookupKey {
        let value = match self.flag() {
            true => LookupKeyValue::Column(self.index()),
            false => LookupKeyValue::Constant(self.scalar(2)),
        };
        LookupKey { field: self.field(1), value: self.saw_lookup_value(value) }
    }
}
