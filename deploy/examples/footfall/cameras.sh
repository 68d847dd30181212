#!/bin/sh
# A cloud and three shops with a camera each, on loopback. The script prints each shop's visitors and can draw their hot zones.
# It draws the videos itself, and fails unless the counts are those that it has drawn.
#
#   sh deploy/examples/footfall/cameras.sh [PICTURE.svg]
#
# For your own videos, name a directory with one file SHOP.mp4 for each shop, a detector, and the line at the door:
#
#   VIDEOS=DIR MODEL='yolox_nano.onnx --preset yolox --labels coco.txt' LINE='0.8,0 0.8,1' sh deploy/examples/footfall/cameras.sh
set -eu

here=$(cd "$(dirname "$0")" && pwd)
needs="ffmpeg python3"
# shellcheck source=deploy/examples/common/servers.sh
. "$here/../common/servers.sh"

videos=${VIDEOS:-$work/videos}
if [ -z "${VIDEOS:-}" ]; then
	mkdir "$videos"
	for shop in bergen hamar oslo; do
		python3 "$here/shops.py" video $shop | ffmpeg -v error -f rawvideo -pix_fmt rgb24 -s 320x192 -r 5 -i - -c:v mpeg4 -q:v 3 "$videos/$shop.mp4"
	done
	python3 "$here/shops.py" detector >"$work/detector.onnx"
fi

port=$(free_port)
cloud() { "$efctl" --coordinator "http://127.0.0.1:$port" "$@"; }
is_connected() { cloud get sites | grep "^$1 .*CONNECTED"; }
serve cloud --listen "127.0.0.1:$port"
for video in "$videos"/*.mp4; do
	shop=$(basename "$video" .mp4)
	serve "site-$shop" --listen 127.0.0.1:0 --tier gateway --site "$shop" --parent "http://127.0.0.1:$port"
	ln -s "$(realpath "$video")" "$work/site-$shop/door.mp4"
	wait_for "site $shop" is_connected "$shop"
done

if [ -n "${MODEL:-}" ]; then
	# shellcheck disable=SC2086 # a file and flags
	cloud model register visitors $MODEL >&2
else
	cloud model register visitors "$work/detector.onnx" --preset yolov8 --set detect.labels=person >&2
fi
cloud submit "$here/cameras.sql" -D start="$(date -u '+%F 00:00:00')" -D line="${LINE:-0.7,0.85 0.3,0.85}" --wait >&2

cat "$work"/cloud/doors/part-* >"$work/doors.json"
"$efctl" run - --quiet -D doors="$work/doors.json" <<'SQL' | sed 's/"_op":"+I",//' | sort | tee "$work/totals"
SET 'execution.runtime-mode' = 'batch';
CREATE TABLE doors (shop STRING, entered INT, `left` INT) WITH ('connector' = 'filesystem', 'path' = '${doors}', 'format' = 'json');
SELECT shop, SUM(entered) AS entered, SUM(`left`) AS `left` FROM doors GROUP BY shop;
SQL
if [ $# -gt 0 ]; then cat "$work"/cloud/zones/part-* | python3 "$here/shops.py" draw >"$1"; fi
[ -n "${VIDEOS:-}" ] || [ "$(cat "$work/totals")" = "$(python3 "$here/shops.py" truth)" ] || {
	echo "the videos show other visitors:" >&2
	python3 "$here/shops.py" truth >&2
	exit 1
}
