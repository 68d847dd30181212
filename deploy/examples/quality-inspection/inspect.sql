-- Inspects each part, rejects those with a defect, and stores the defect rate beside the mould's temperature.
-- With 'source.monitor-interval', or 'connector' = 'mqtt', the same job inspects parts as they come.
CREATE TABLE parts (image BYTES, part STRING METADATA FROM 'file.name', ts TIMESTAMP_LTZ(3) METADATA FROM 'file.modification-time',
  WATERMARK FOR ts AS ts - INTERVAL '1' MINUTE)
WITH ('connector' = 'filesystem', 'path' = '${parts}', 'format' = 'image');

CREATE TABLE mould (seconds BIGINT, celsius DOUBLE, ts AS TO_TIMESTAMP_LTZ(seconds * 1000, 3), WATERMARK FOR ts AS ts)
WITH ('connector' = 'filesystem', 'path' = '${work}/mould.csv', 'format' = 'csv');

CREATE MODEL surface INPUT (image BYTES) OUTPUT (score FLOAT, x FLOAT, y FLOAT) WITH ('provider' = 'registry');

CREATE VIEW inspected AS SELECT *, score > ${limit} AS is_defective FROM ML_PREDICT(TABLE parts, MODEL surface, DESCRIPTOR(image));

CREATE TABLE rejects WITH ('connector' = 'mqtt', 'url' = '${broker}', 'topic' = 'line/reject', 'format' = 'json') AS
SELECT part, score, x, y FROM inspected WHERE is_defective;

CREATE TABLE snapshots WITH ('connector' = 'filesystem', 'path' = '${work}/snapshots', 'format' = 'image', 'file.name' = '{part}.jpg',
  'sink.max-age' = '30 d') AS
SELECT part, image FROM inspected WHERE is_defective;

CREATE VIEW rates AS SELECT window_start, window_end, COUNT(*) AS parts, AVG(IF(is_defective, 1e0, 0e0)) AS defect_rate
FROM TUMBLE(TABLE inspected, DESCRIPTOR(ts), INTERVAL '5' MINUTE) GROUP BY window_start, window_end;

CREATE VIEW heat AS SELECT window_start, window_end, AVG(celsius) AS celsius
FROM TUMBLE(TABLE mould, DESCRIPTOR(ts), INTERVAL '5' MINUTE) GROUP BY window_start, window_end;

CREATE TABLE quality WITH ('connector' = 'influxdb', 'url' = '${influxdb}', 'database' = 'plant', 'tags' = 'belt') AS
SELECT 'belt-1' AS belt, r.window_start AS ts, r.parts, r.defect_rate, h.celsius
FROM rates AS r LEFT JOIN heat AS h ON h.window_start = r.window_start AND h.window_end = r.window_end;
