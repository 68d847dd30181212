-- Learns what good parts look like. A quarter of their images is held back, for limit.sql.
CREATE TABLE good (image BYTES, name STRING METADATA FROM 'file.name')
WITH ('connector' = 'filesystem', 'path' = '${good}', 'format' = 'image');

CREATE MODEL surface INPUT (image BYTES) OUTPUT (score FLOAT, x FLOAT, y FLOAT)
WITH ('provider' = 'learn', 'algorithm' = 'patch-memory', 'backbone' = '${backbone}', 'preset' = 'imagenet');

CREATE VIEW learned AS SELECT * FROM good WHERE MOD(HASH_CODE(name), 4) > 0;

CREATE TABLE scores WITH ('connector' = 'blackhole') AS SELECT score FROM ML_LEARN(TABLE learned, MODEL surface, DESCRIPTOR(image));
