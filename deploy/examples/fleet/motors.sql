-- The job of the devices below a gateway. Each is one small program, which `efctl build` makes of this text. It simulates its
-- motor, and sends the readings that shake to the cloud.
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
