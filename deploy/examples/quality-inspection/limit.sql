-- The limit for a defect is a quarter above the highest score of the good parts that were held back.
SET 'execution.runtime-mode' = 'batch';

CREATE TABLE good (image BYTES, name STRING METADATA FROM 'file.name')
WITH ('connector' = 'filesystem', 'path' = '${good}', 'format' = 'image');

CREATE MODEL surface INPUT (image BYTES) OUTPUT (score FLOAT) WITH ('provider' = 'registry');

SELECT 1.25 * MAX(score) AS `limit` FROM ML_PREDICT(TABLE good, MODEL surface, DESCRIPTOR(image)) WHERE MOD(HASH_CODE(name), 4) = 0;
