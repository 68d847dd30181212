-- The gateway filters its broker's readings, also while it is offline. The cloud prints the alarms.
SET 'execution.checkpointing.interval' = '1 s';

CREATE TABLE readings (pump STRING, temperature DOUBLE)
WITH ('connector' = 'mqtt', 'url' = 'mqtt://${site:broker}', 'topic' = 'readings', 'format' = 'json', 'tier' = 'gateway');

CREATE TABLE alarms (pump STRING, temperature DOUBLE) WITH ('connector' = 'print', 'tier' = 'cloud');

INSERT INTO alarms SELECT pump, temperature FROM readings WHERE temperature > 90;
