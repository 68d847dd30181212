-- Tests the user-defined functions of the C module.
CREATE FUNCTION modbus_crc AS 'functions.wasm';
CREATE FUNCTION alarms AS 'functions.wasm';
CREATE FUNCTION spread AS 'functions.wasm';
CREATE FUNCTION energy AS 'functions.wasm';

CREATE VIEW readings AS
SELECT * FROM (VALUES ('press', CAST(21.5 AS DOUBLE), 5), ('press', 24.0, 0), ('saw', 7.5, 8)) AS r (machine, temperature, status);

CREATE TABLE results (what STRING, who STRING, result STRING) WITH ('connector' = 'print');

INSERT INTO results SELECT 'crc', machine, CAST(modbus_crc(ENCODE(machine, 'UTF-8')) AS STRING) FROM readings WHERE status > 0;
INSERT INTO results SELECT 'alarm', machine, CAST(bit AS STRING) FROM readings, LATERAL TABLE(alarms(status)) AS a (bit);
INSERT INTO results SELECT 'spread', machine, CAST(s AS STRING) FROM (SELECT machine, spread(temperature) AS s FROM readings GROUP BY machine);
INSERT INTO results SELECT 'energy', 'waveform', CAST(energy(ARRAY[3.0, 4.0]) AS STRING);
