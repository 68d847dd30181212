#!/bin/sh
# Runs ffmpeg for a camera source, and holds back each frame until the file `video-limit-ms` in the working directory allows
# its time. The source reads the images from standard output, and their times from descriptor 3.
{
	ffmpeg "$@" 3>&1 >&4 | while IFS=, read -r stream decoding_ms presentation_ms rest; do
		case "$stream" in "#"*) continue ;; esac
		while read -r limit_ms <video-limit-ms && [ "$presentation_ms" -gt "$limit_ms" ]; do sleep 0.1; done
		echo "$stream,$decoding_ms,$presentation_ms,$rest" >&3
	done
} 4>&1
