-- The shop posts each click to this job, which appends it to Kafka.
CREATE TABLE posted (customer STRING, item STRING)
WITH ('connector' = 'http', 'listen' = '${collector}', 'format' = 'json');

CREATE TABLE collected (customer STRING, item STRING) WITH (
  'connector' = 'kafka', 'topic' = 'clicks', 'properties.bootstrap.servers' = '${kafka}', 'format' = 'json',
  'key.format' = 'raw', 'key.fields' = 'customer', 'sink.delivery-guarantee' = 'at-least-once');

CREATE TABLE clicks (customer STRING, item STRING) WITH (
  'connector' = 'kafka', 'topic' = 'clicks', 'properties.bootstrap.servers' = '${kafka}', 'format' = 'json',
  'scan.startup.mode' = 'earliest-offset');

-- After each click, the customer's proposals replace the earlier ones in Redis. A customer is forgotten after 30 days.
SET 'table.exec.state.ttl' = '30 d';

CREATE TABLE proposals (customer STRING, item STRING, items ARRAY<STRING>, PRIMARY KEY (customer) NOT ENFORCED) WITH (
  'connector' = 'redis', 'url' = '${redis}', 'mode' = 'string', 'format' = 'json', 'key.prefix' = 'for:', 'ttl' = '30 d',
  'sink.delivery-guarantee' = 'at-least-once', 'sink.buffer-flush.interval' = '50 ms');

INSERT INTO collected SELECT * FROM posted;

INSERT INTO proposals SELECT customer, item, items
FROM ML_RECOMMEND(TABLE clicks PARTITION BY customer, DESCRIPTOR(item), MAP['count', '4']);
