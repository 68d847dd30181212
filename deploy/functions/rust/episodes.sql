CREATE FUNCTION episodes AS 'functions.wasm';

CREATE TABLE vibration (machine STRING, ts TIMESTAMP(3), mm_s DOUBLE, WATERMARK FOR ts AS ts - INTERVAL '2' SECOND)
WITH ('connector' = 'mqtt', 'url' = 'mqtt://localhost:1883', 'topic' = 'vibration', 'format' = 'json',
  'scan.watermark.idle-timeout' = '10 s');

SELECT machine, peak, rowtime
FROM episodes(input => TABLE vibration PARTITION BY machine ORDER BY ts,
  quiet => INTERVAL '1' MINUTE, on_time => DESCRIPTOR(ts), uid => 'episodes');
