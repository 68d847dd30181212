CREATE TABLE readings (
  pump STRING, ts TIMESTAMP(3), v DOUBLE, note STRING, topic STRING METADATA VIRTUAL,
  received TIMESTAMP_LTZ(3) METADATA FROM 'received-time' VIRTUAL, proc AS PROCTIME(),
  WATERMARK FOR ts AS ts - INTERVAL '1' SECOND
) WITH (
  'connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:1', 'topic' = 'plant/+', 'format' = 'json',
  'username' = 'job', 'password' = '${secret:broker}', 'tier' = 'gateway'
);

CREATE TABLE nearby WITH ('tier' = 'cloud') LIKE readings;

CREATE TABLE limits (pump STRING, high DOUBLE, PRIMARY KEY (pump) NOT ENFORCED) WITH (
  'connector' = 'upsert-kafka', 'properties.bootstrap.servers' = '127.0.0.1:1', 'topic' = 'limits',
  'key.format' = 'raw', 'value.format' = 'json', 'value.fields-include' = 'EXCEPT_KEY'
);

CREATE TABLE pumps (pump STRING, hall STRING, PRIMARY KEY (pump) NOT ENFORCED)
WITH ('connector' = 'redis', 'url' = 'redis://127.0.0.1:1');

CREATE TABLE halls (pump STRING, hall STRING) WITH ('connector' = 'filesystem', 'path' = 'absent', 'format' = 'csv');

CREATE VIEW minutes AS
SELECT pump, window_start, window_time, SUM(v) AS total
FROM TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' MINUTE) GROUP BY pump, window_start, window_end, window_time;
