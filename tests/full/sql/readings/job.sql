-- All figures in each kind of window, and evenly spaced rows. `recompute.py` has the same lengths and limits.
SET 'execution.runtime-mode' = 'streaming';
SET 'execution.checkpointing.interval' = '300 ms';

CREATE TABLE readings (
  sensor STRING, ms BIGINT, `short` INT, `long` BIGINT, level DOUBLE, state STRING, is_held_up BOOLEAN,
  ts AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR ts AS ts - INTERVAL '4.5' SECOND
) WITH (OPTIONS 'connector' = 'filesystem', 'path' = 'in', 'format' = 'json');
CREATE VIEW punctual AS SELECT * FROM readings WHERE NOT is_held_up;

CREATE TABLE `tumbling` WITH ('connector' = 'filesystem', 'path' = 'tumbling', 'format' = 'json') AS
SELECT sensor, window_start AS `at`, COUNT(*) AS n, ALL_FIGURES
FROM TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' MINUTE) GROUP BY sensor, window_start, window_end;

CREATE TABLE `hopping` WITH ('connector' = 'filesystem', 'path' = 'hopping', 'format' = 'json') AS
SELECT sensor, window_start AS `at`, ALL_FIGURES
FROM HOP(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' MINUTE, INTERVAL '3' MINUTE) GROUP BY sensor, window_start, window_end;

CREATE TABLE `sessions` WITH ('connector' = 'filesystem', 'path' = 'sessions', 'format' = 'json') AS
SELECT sensor, window_start AS `at`, ALL_FIGURES
FROM SESSION(TABLE punctual PARTITION BY sensor, DESCRIPTOR(ts), INTERVAL '45.5' SECOND) GROUP BY sensor, window_start, window_end;

CREATE TABLE totals WITH ('connector' = 'filesystem', 'path' = 'totals', 'format' = 'changelog-json') AS
SELECT sensor, ALL_FIGURES FROM readings GROUP BY sensor;

CREATE TABLE `held` WITH ('connector' = 'filesystem', 'path' = 'held', 'format' = 'json') AS
SELECT sensor, CAST(ts AS TIMESTAMP(3)) AS `at`, level, state, age
FROM RESAMPLE(TABLE readings PARTITION BY sensor, DESCRIPTOR(ts), INTERVAL '30' SECOND,
  max_age => INTERVAL '90' SECOND, forget_after => INTERVAL '150' SECOND);

CREATE TABLE `linear` WITH ('connector' = 'filesystem', 'path' = 'linear', 'format' = 'json') AS
SELECT sensor, CAST(ts AS TIMESTAMP(3)) AS `at`, level, state, age
FROM RESAMPLE(TABLE readings PARTITION BY sensor, DESCRIPTOR(ts), INTERVAL '30' SECOND,
  max_age => INTERVAL '90' SECOND, linear => DESCRIPTOR(level), forget_after => INTERVAL '150' SECOND);
