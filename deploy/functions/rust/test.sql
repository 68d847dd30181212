-- Functions of a module in Rust.
CREATE FUNCTION fahrenheit AS 'functions.wasm';
CREATE FUNCTION part_before AS 'functions.wasm#before';
CREATE FUNCTION words AS 'functions.wasm';
CREATE FUNCTION geometric_mean AS 'functions.wasm';
CREATE FUNCTION centered AS 'functions.wasm';

CREATE VIEW readings AS
SELECT * FROM (VALUES ('hall-1/press', CAST(20 AS DOUBLE), 'bearing worn'), ('hall-1/saw', 45, CAST(NULL AS STRING)), ('hall-2/press', NULL, 'ok'))
  AS r (machine, temperature, note);

CREATE TABLE results (what STRING, who STRING, result STRING) WITH ('connector' = 'print');

INSERT INTO results SELECT 'fahrenheit', machine, CAST(fahrenheit(temperature) AS STRING) FROM readings;
INSERT INTO results SELECT 'word', machine, word || ' ' || CAST(length AS STRING) FROM readings, LATERAL TABLE(words(note)) AS w (word, length);
INSERT INTO results SELECT 'mean', hall, CAST(ROUND(mean, 6) AS STRING)
FROM (SELECT part_before(machine, '/') AS hall, geometric_mean(temperature) AS mean FROM readings GROUP BY part_before(machine, '/'));
INSERT INTO results SELECT 'centered', 'waveform', CAST(centered(ARRAY[3.0, 4.0]) AS STRING);
