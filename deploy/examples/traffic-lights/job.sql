SET 'execution.checkpointing.interval' = '1 s';
SET 'table.exec.state.ttl' = '1 h';

-- Every five seconds, the detectors count the cars near the stop lines, and a camera counts all cars that are halting.
CREATE TABLE detectors (
  crossing STRING, ts TIMESTAMP(3), on_green INT, on_red INT, site STRING METADATA VIRTUAL, proc_time AS PROCTIME()
) WITH ('connector' = 'mqtt', 'url' = '${street}', 'topic' = 'detectors', 'format' = 'json', 'qos' = '0', 'tier' = 'gateway');

CREATE TABLE camera (crossing STRING, ts TIMESTAMP(3), halting INT, site STRING METADATA VIRTUAL)
WITH ('connector' = 'mqtt', 'url' = '${street}', 'topic' = 'camera', 'format' = 'json', 'qos' = '0', 'tier' = 'gateway');

-- The traffic office sets the limits in the cloud. Each site has a copy.
CREATE TABLE limits (site STRING, longest_green INT, PRIMARY KEY (site) NOT ENFORCED)
WITH ('connector' = 'mqtt', 'url' = '${office}', 'topic' = 'limits', 'format' = 'json', 'tier' = 'cloud');

-- A command has the time of its readings, because a restart may repeat it.
CREATE TABLE commands (crossing STRING, ts TIMESTAMP(3), learned BOOLEAN, by_rule BOOLEAN, longest_green INT, explore DOUBLE)
WITH ('connector' = 'mqtt', 'url' = '${street}', 'topic' = 'commands', 'format' = 'json', 'qos' = '0', 'tier' = 'gateway');

CREATE VIEW fused AS
SELECT d.site, d.crossing, d.ts, LEAST(on_green, 8) AS on_green, LEAST(on_red, 8) AS on_red, -halting AS reward, longest_green
FROM detectors AS d
JOIN limits FOR SYSTEM_TIME AS OF d.proc_time AS l ON l.site = d.site
JOIN camera AS c ON c.site = d.site AND c.crossing = d.crossing AND c.ts = d.ts;

CREATE MODEL lights INPUT (on_green INT, on_red INT) OUTPUT (change BOOLEAN) WITH (
  'provider' = 'learn', 'algorithm' = 'q-learning', 'actions' = '2', 'range.on_green' = '0, 8', 'range.on_red' = '0, 8',
  'discount' = '0.9', 'learning-rate' = '${rate}', 'explore' = '${explore}');

INSERT INTO commands SELECT crossing, ts, change, on_red > on_green, longest_green, ${explore}
FROM ML_LEARN(TABLE fused PARTITION BY (site, crossing), MODEL lights, DESCRIPTOR(reward), DESCRIPTOR(on_green, on_red));
