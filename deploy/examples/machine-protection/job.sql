-- Detects vibration episodes: at least three readings over the limit, the third within ten seconds of the first, and then
-- none for a minute. Emits one row per episode, when the machine is quiet again or has stopped sending.
CREATE FUNCTION shaking AS '${module}';

CREATE TABLE vibration (machine STRING, ts TIMESTAMP(3), mm_s DOUBLE, WATERMARK FOR ts AS ts - INTERVAL '2' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${readings}', 'format' = 'csv');

SELECT machine, shook_from, shook_to, readings, peak
FROM shaking(input => TABLE vibration PARTITION BY machine ORDER BY ts,
  max_mm_s => 7.1, quiet => INTERVAL '1' MINUTE, on_time => DESCRIPTOR(ts));
