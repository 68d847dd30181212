-- The live version of job.sql. Each gateway raises the alarms of its own machines, also while it is offline.
CREATE FUNCTION shaking AS 'shaking.wasm';

-- The idle timeout lets event time follow the clock when no machine sends, so that the function's timers fire.
CREATE TABLE vibration (machine STRING, ts TIMESTAMP(3), mm_s DOUBLE, WATERMARK FOR ts AS ts - INTERVAL '2' SECOND)
WITH ('connector' = 'mqtt', 'url' = 'mqtt://localhost:1883', 'topic' = 'vibration', 'format' = 'json',
  'scan.watermark.idle-timeout' = '10 s', 'tier' = 'gateway', 'site.key' = 'machine');

CREATE TABLE alarms (machine STRING, shook_from TIMESTAMP(3), shook_to TIMESTAMP(3), readings BIGINT, peak DOUBLE)
WITH ('connector' = 'mqtt', 'url' = 'mqtt://localhost:1883', 'topic' = 'alarms', 'format' = 'json', 'tier' = 'gateway');

CREATE TABLE history (machine STRING, shook_from TIMESTAMP(3), peak DOUBLE)
WITH ('connector' = 'filesystem', 'path' = 'history', 'format' = 'json', 'tier' = 'cloud');

CREATE VIEW episodes AS
SELECT machine, shook_from, shook_to, readings, peak
FROM shaking(input => TABLE vibration PARTITION BY machine ORDER BY ts,
  max_mm_s => 7.1, quiet => INTERVAL '1' MINUTE, on_time => DESCRIPTOR(ts));

INSERT INTO alarms SELECT * FROM episodes;
INSERT INTO history SELECT machine, shook_from, peak FROM episodes;
