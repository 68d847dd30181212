-- The job for the devices connected to a gateway. `efctl build` compiles it into a standalone binary. Each device simulates
-- its motor, and sends readings with high vibration to the cloud.
SET 'execution.checkpointing.interval' = '1 s';

CREATE TABLE vibration (seq BIGINT, mm_per_s DOUBLE, site STRING METADATA VIRTUAL) WITH (
  'connector' = 'datagen', 'seed' = '${seed}', 'rows-per-second' = '200',
  'fields.seq.kind' = 'sequence', 'fields.seq.start' = '1', 'fields.seq.end' = '1000',
  'fields.mm_per_s.min' = '0', 'fields.mm_per_s.max' = '10',
  'tier' = 'device'
);

CREATE TABLE shaking (motor STRING, seq BIGINT, mm_per_s DOUBLE)
WITH ('connector' = 'filesystem', 'path' = 'shaking', 'format' = 'json');

INSERT INTO shaking SELECT site, seq, mm_per_s FROM vibration WHERE mm_per_s > 7;
