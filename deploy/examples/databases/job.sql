-- Writes numbered readings to a database. The scripts beside this file supply the options of its table, and its key.
SET 'execution.checkpointing.interval' = '100 ms';

CREATE TABLE readings (n BIGINT, ts TIMESTAMP(3)) WITH (
  'connector' = 'datagen', 'rows-per-second' = '${rate}',
  'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '${rows}',
  'fields.ts.event-time.start' = '${day} 00:00:00', 'fields.ts.event-time.step' = '10 ms');

CREATE TABLE ${name} (device STRING, n BIGINT, ts TIMESTAMP(3) ${key}) WITH (${options});

INSERT INTO ${name} SELECT CONCAT('pump ', CAST(MOD(n, 7) AS STRING)), n, ts FROM readings;
