-- One job for a cloud and its gateways. Each gateway reads its own pumps and writes its own alerts, even while offline;
-- the cloud aggregates the readings of all gateways.
SET 'execution.checkpointing.interval' = '1 s';

CREATE TABLE readings (
  pump STRING,
  ts TIMESTAMP(3),
  temperature DOUBLE,
  WATERMARK FOR ts AS ts - INTERVAL '2' SECOND
) WITH (
  'connector' = 'filesystem', 'path' = 'readings', 'format' = 'json',
  'source.monitor-interval' = '500 ms',
  'tier' = 'gateway'
);

CREATE TABLE alerts (pump STRING, ts TIMESTAMP(3), temperature DOUBLE)
WITH ('connector' = 'filesystem', 'path' = 'alerts', 'format' = 'json', 'tier' = 'gateway');

CREATE TABLE totals (pump STRING, window_start TIMESTAMP(3), readings BIGINT, hottest DOUBLE)
WITH ('connector' = 'filesystem', 'path' = 'totals', 'format' = 'json');

INSERT INTO alerts SELECT pump, ts, temperature FROM readings WHERE temperature > 90;

INSERT INTO totals
SELECT pump, window_start, COUNT(*), MAX(temperature)
FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '10' SECOND))
GROUP BY pump, window_start, window_end;
