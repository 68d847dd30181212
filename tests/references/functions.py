"""Compares the waveform, geometry and statistics functions with numpy, SciPy and Shapely on random input.

    python tests/references/functions.py EFCTL [SEED]    # needs numpy, scipy and shapely
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np
import shapely
from scipy import signal, stats

EARTH_RADIUS = 6_371_008.8
random = np.random.default_rng(int(sys.argv[2]) if len(sys.argv) > 2 else 1)
work = tempfile.TemporaryDirectory()


def run(query, **tables):
    sql = "SET 'execution.runtime-mode' = 'batch';"
    for name, (columns, rows) in tables.items():
        path = Path(work.name, name)
        path.write_text("".join(json.dumps(row) + "\n" for row in rows))
        sql += f"CREATE TABLE {name} ({columns}) WITH ('connector' = 'filesystem', 'path' = '{path}', 'format' = 'json');"
    printed = subprocess.run([sys.argv[1], "run", "-", "--quiet"], input=sql + query, text=True, stdout=subprocess.PIPE, check=True)
    return [json.loads(line) for line in printed.stdout.splitlines()]


def compare(functions, columns, rows, rtol=1e-8, atol=1e-9):
    """`functions` maps SQL expressions to their references, which take a row."""
    selected = ", ".join(f"{sql} AS c{at}" for at, sql in enumerate(functions))
    found = run(f"SELECT id, {selected} FROM t", t=(f"id INT, {columns}", [{"id": at, **row} for at, row in enumerate(rows)]))
    assert len(found) == len(rows)
    for at, (sql, reference) in enumerate(functions.items()):
        for row in found:
            np.testing.assert_allclose(row[f"c{at}"], reference(rows[row["id"]]), rtol, atol, err_msg=f"{sql}: {rows[row['id']]}"[:900])
        print(f"{sql}: {len(rows)} inputs agree")


def in_band(row, frequencies):
    return (frequencies >= row["low"]) & (frequencies <= row["high"])


def periodogram(row):
    frequencies, power = signal.periodogram(row["a"], row["rate"], window="hann")
    return frequencies, power * in_band(row, frequencies)


def amplitudes(row):
    return np.sqrt(signal.periodogram(row["a"], detrend=False, scaling="spectrum")[1] * sides(len(row["a"])))


def sides(length):
    return np.array([1 if 2 * at in (0, length) else 2 for at in range(length // 2 + 1)])


def envelope(row):
    a = signal.detrend(row["a"], type="constant")
    return np.abs(signal.hilbert(np.fft.irfft(np.fft.rfft(a) * in_band(row, np.fft.rfftfreq(len(a), 1 / row["rate"])), len(a))))


def waveforms():
    rows = []
    for length in [*random.integers(8, 700, 300), 997, 2048, 4099]:
        rate = random.uniform(100, 50_000)
        a = random.normal(random.normal(0, 100), 10 ** random.uniform(-2, 3), length) + random.exponential(1, length)
        rows.append({"a": a.tolist(), "rate": rate, "low": rate * random.uniform(0.01, 0.2), "high": rate * random.uniform(0.35, 0.6)})
    compare({
        "ARRAY_SUM(a)": lambda row: np.sum(row["a"]),
        "ARRAY_AVG(a)": lambda row: np.mean(row["a"]),
        "ARRAY_RMS(a)": lambda row: np.sqrt(np.mean(np.square(row["a"]))),
        "ARRAY_STDDEV_POP(a)": lambda row: np.std(row["a"]),
        "ARRAY_STDDEV_SAMP(a)": lambda row: np.std(row["a"], ddof=1),
        "ARRAY_SKEWNESS(a)": lambda row: stats.skew(row["a"]),
        "ARRAY_KURTOSIS(a)": lambda row: stats.kurtosis(row["a"]),
        "FFT_MAGNITUDE(a)": amplitudes,
        "BAND_RMS(a, rate, low, high)": lambda row: np.sqrt(periodogram(row)[1].sum() * row["rate"] / len(row["a"])),
        "PEAK_FREQUENCY(a, rate, low, high)": lambda row: periodogram(row)[0][periodogram(row)[1].argmax()],
        "ENVELOPE(a, rate, low, high)": envelope,
    }, "a ARRAY<DOUBLE>, rate DOUBLE, low DOUBLE, high DOUBLE", rows)
    encodings = {"s8": "i1", "u8": "u1", "s16le": "<i2", "u16be": ">u2", "s32be": ">i4", "u32le": "<u4", "f32be": ">f4", "f64le": "<f8"}
    names = random.choice(list(encodings), 200)
    rows = [{"name": name, "hex": random.integers(-2**31, 2**31, 9).astype(encodings[name]).tobytes().hex()} for name in names]
    samples = {"SAMPLES(FROM_HEX(hex), name)": lambda row: np.frombuffer(bytes.fromhex(row["hex"]), encodings[row["name"]])}
    compare(samples, "name STRING, hex STRING", rows, rtol=2e-7)


def area(centre, size):
    """A concave polygon, which may have a hole or several parts."""
    angles = np.sort(random.uniform(0, 2 * np.pi, random.integers(3, 30)))
    star = shapely.Polygon(centre + np.c_[np.cos(angles), np.sin(angles)] * random.uniform(0.2, 1, (len(angles), 1)) * size)
    shape = shapely.make_valid(star, method="structure") - shapely.Point(centre).buffer(size * random.uniform(0, 0.3), 2)
    return area(centre, size) if shape.is_empty else shape


def metres(a, b):
    """The shortest great-circle distance between two sets of positions, from the chord between unit vectors."""
    a, b = (np.c_[np.cos(lat) * np.cos(lon), np.cos(lat) * np.sin(lon), np.sin(lat)] for lon, lat in (np.radians(a).T, np.radians(b).T))
    return 2 * EARTH_RADIUS * np.arcsin(np.linalg.norm(a[:, None] - b, axis=2).min() / 2)


def metres_to_area(row):
    shape, point = shapely.from_geojson(row["a"]), (row["x"], row["y"])
    return 0 if shape.intersects(shapely.Point(point)) else metres([point], shapely.get_coordinates(shape.segmentize(2e-6)))


def on_grid(kinds):
    """A valid shape with its vertices on a small grid, so that edges often touch and overlap."""
    while True:
        points = random.integers(0, 5, (random.integers(3, 6), 2))
        cut = shapely.box(0, 0, 4, 4).difference(shapely.MultiPoint(points).convex_hull.envelope)
        found = [cut, shapely.Polygon(points), shapely.Polygon(points[:3]), shapely.LineString(points[:3]), shapely.MultiPoint(points[:2])]
        shape = found[random.integers(kinds)]
        if shape.is_valid and not shape.is_empty:
            return shapely.to_geojson(shape)


def geometries():
    rows = []
    for centre in random.uniform([-179, -70], [179, 70], (1000, 2)):
        a, (x, y) = area(centre, 0.01), centre + random.normal(0, 0.005, 2)
        x, y = random.choice(shapely.get_coordinates(a)) if random.random() < 0.05 else (x, y)
        far = random.uniform([-180, -90], [180, 90])
        rows.append({"a": shapely.to_geojson(a), "b": shapely.to_geojson(area((x, y), 0.001)), "x": x, "y": y, "u": far[0], "v": far[1]})
    columns, shape = "a STRING, b STRING, x DOUBLE, y DOUBLE, u DOUBLE, v DOUBLE", shapely.from_geojson
    compare({
        "ST_CONTAINS(ST_GEOMFROMGEOJSON(a), ST_POINT(x, y))": lambda row: shapely.contains_xy(shape(row["a"]), row["x"], row["y"]),
        "ST_CONTAINS(ST_GEOMFROMGEOJSON(a), ST_GEOMFROMGEOJSON(b))": lambda row: shape(row["a"]).contains(shape(row["b"])),
        "ST_DISTANCE(ST_POINT(x, y), ST_POINT(u, v))": lambda row: metres([(row["x"], row["y"])], [(row["u"], row["v"])]),
    }, columns, rows)
    compare({"ST_DISTANCE(ST_POINT(x, y), ST_GEOMFROMGEOJSON(a))": metres_to_area}, columns, rows[:300], rtol=1e-4, atol=0.2)
    touching = {"ST_CONTAINS(ST_GEOMFROMGEOJSON(a), ST_GEOMFROMGEOJSON(b))": lambda row: shape(row["a"]).contains(shape(row["b"]))}
    compare(touching, "a STRING, b STRING", [{"a": on_grid(2), "b": on_grid(5)} for _ in range(20_000)])

    shapes, points = [area(centre, 0.1) for centre in random.uniform(0, 1, (200, 2))], random.uniform(0, 1, (20_000, 2))
    found = run(
        "SELECT p.id AS p, a.id AS a FROM p JOIN a ON ST_CONTAINS(ST_GEOMFROMGEOJSON(shape), ST_POINT(x, y))",
        a=("id INT, shape STRING", [{"id": at, "shape": shapely.to_geojson(shape)} for at, shape in enumerate(shapes)]),
        p=("id INT, x DOUBLE, y DOUBLE", [{"id": at, "x": x, "y": y} for at, (x, y) in enumerate(points)]),
    )
    expected = shapely.STRtree(shapes).query(shapely.points(points), "within").T.tolist()
    assert sorted([row["p"], row["a"]] for row in found) == sorted(expected)
    print(f"a join on ST_CONTAINS: {len(expected)} pairs agree")


def aggregates():
    groups = [random.normal([1.7e9, 20], [3600, 5], (random.integers(3, 200), 2)) for _ in range(300)]
    rows = [{"id": at, "x": x, "y": y} for at, group in enumerate(groups) for x, y in group]
    query = "SELECT id, CORR(y, x) AS r, REGR_SLOPE(y, x) AS slope, MAX_BY(x, y) AS top, MIN_BY(x, y) AS low FROM t GROUP BY id"
    found = {row["id"]: row for row in run(query, t=("id INT, x DOUBLE, y DOUBLE", rows))}
    for at, (x, y) in enumerate(group.T for group in groups):
        line = stats.linregress(x, y)
        np.testing.assert_allclose([found[at]["r"], found[at]["slope"]], [line.rvalue, line.slope], 1e-8)
        assert [found[at]["top"], found[at]["low"]] == [x[y.argmax()], x[y.argmin()]]
    print(f"CORR, REGR_SLOPE, MAX_BY, MIN_BY: {len(groups)} groups agree")


waveforms()
geometries()
aggregates()
