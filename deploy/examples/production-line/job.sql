-- Each gateway reads the PLC and the energy meter of its line, and raises its own alarms, even while offline. The cloud gets
-- the energy per part. Both devices have counters, so a missed reading changes no total.
SET 'execution.checkpointing.interval' = '1 s';

CREATE TABLE plc (
  line STRING METADATA FROM 'site' VIRTUAL, path STRING, `value` DOUBLE, ts TIMESTAMP_LTZ(3) METADATA FROM 'received-time',
  WATERMARK FOR ts AS ts - INTERVAL '1' SECOND
) WITH (
  'connector' = 'opcua', 'url' = 'opc.tcp://${site:plc}', 'browse' = 'Press/*', 'sampling.interval' = '100 ms',
  -- The simulated PLC has no certificate. With a real one, set 'server.cert.pem' instead.
  'security' = 'none',
  'tier' = 'gateway'
);

CREATE TABLE meter (
  line STRING METADATA FROM 'site' VIRTUAL, wh BIGINT, ts TIMESTAMP_LTZ(3) METADATA FROM 'timestamp',
  WATERMARK FOR ts AS ts - INTERVAL '1' SECOND
) WITH (
  'connector' = 'modbus', 'url' = 'tcp://${site:meter}', 'scan.interval' = '200 ms',
  'address.base' = '0', 'byte-order' = 'big', 'fields.wh.register' = 'input:100:uint32',
  'tier' = 'gateway'
);

CREATE TABLE alarms WITH ('connector' = 'filesystem', 'path' = 'alarms', 'format' = 'json', 'tier' = 'gateway') AS
SELECT line, ts, `value` AS celsius FROM plc WHERE path = 'Press/Temperature' AND `value` > 90;

CREATE VIEW counters AS
SELECT line, ts, `value` AS parts, CAST(NULL AS BIGINT) AS wh FROM plc WHERE path = 'Press/Parts'
UNION ALL
SELECT line, ts, CAST(NULL AS DOUBLE), wh FROM meter;

-- A real line would use windows of a shift or an hour.
CREATE TABLE energy WITH ('connector' = 'filesystem', 'path' = 'energy', 'format' = 'csv') AS
SELECT line, window_start, parts, wh, ROUND(wh / NULLIF(parts, 0), 1) AS wh_per_part
FROM (
  SELECT line, window_start, COUNTER_INCREASE(parts, ts) AS parts, COUNTER_INCREASE(wh, ts) AS wh
  FROM TUMBLE(TABLE counters, DESCRIPTOR(ts), INTERVAL '5' SECOND)
  GROUP BY line, window_start, window_end
);
