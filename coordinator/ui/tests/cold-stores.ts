// A job of about 40 operators for a chain of cold stores. Its tables are in the tiers gateway, regional and cloud.

const source = (name: string, value: string, max: number, tier: string): string => `
CREATE TABLE ${name} (store INT, ${value} DOUBLE, ts AS LOCALTIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
WITH ('connector' = 'datagen', 'rows-per-second' = '\${rate}', 'fields.store.min' = '1', 'fields.store.max' = '4',
  'fields.${value}.min' = '0', 'fields.${value}.max' = '${max}', 'tier' = '${tier}');`;

const sink = (name: string, tier: string, query: string): string => `
CREATE TABLE ${name} (store INT, reading DOUBLE) WITH ('connector' = 'blackhole'${tier === "cloud" ? "" : `, 'tier' = '${tier}'`});
INSERT INTO ${name} ${query};`;

const windowed = (table: string, value: string): string =>
  `SELECT store, ${value} FROM TABLE(TUMBLE(TABLE ${table}, DESCRIPTOR(ts), INTERVAL '10' SECOND))
GROUP BY store, window_start, window_end`;

export const COLD_STORES = [
  "SET 'execution.checkpointing.interval' = '5 s';",
  source("freezers", "celsius", 10, "gateway"),
  source("doors", "open_s", 90, "gateway"),
  source("meters", "watts", 900, "gateway"),
  source("trucks", "cargo", 12, "regional"),
  sink("alarms", "gateway", "SELECT store, celsius FROM freezers WHERE celsius > 8"),
  sink("temperatures", "cloud", windowed("freezers", "ROUND(AVG(celsius), 1)")),
  sink("open_doors", "regional", "SELECT store, open_s FROM doors WHERE open_s > 60"),
  sink("regional_energy", "regional", windowed("meters", "SUM(watts) / 1000")),
  sink("door_time", "cloud", windowed("doors", "SUM(open_s)")),
  sink("energy", "cloud", windowed("meters", "SUM(watts) / 1000")),
  sink("spikes", "gateway", "SELECT store, watts FROM meters WHERE watts > 850"),
  sink("cargo_peaks", "cloud", windowed("trucks", "MAX(cargo)")),
  sink("warm_trucks", "cloud", "SELECT store, cargo FROM trucks WHERE cargo > 10"),
].join("\n");
