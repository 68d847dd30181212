#!/bin/sh
# Makes CHECKOUT a clean copy of this repository's last commit. Unchanged files keep their times, so cargo reuses what it has
# built from them in CARGO_TARGET_DIR. STAMP is a file that the last run in CHECKOUT has touched at its end.
# Usage: sh .ci/update-checkout.sh CHECKOUT STAMP
set -eu
repository=$PWD
checkout=$1
stamp=$2

git -c init.defaultBranch=main init --quiet "$checkout"
cd "$checkout"
git fetch --quiet --update-shallow "$repository" HEAD
# Without this, git would replace each file that was written again with the same content.
git update-index -q --refresh
git checkout --quiet --force --detach FETCH_HEAD
git clean --quiet -ffdx
ln -sfn "$repository/../shared" ../shared

# What was built since the last run may come from other sources, and cargo would take it for up to date.
if [ ! -e "$stamp" ] || [ -n "$(find "$CARGO_TARGET_DIR" -name invoked.timestamp -newer "$stamp" -print -quit)" ]; then
	git ls-files -z | xargs -0 touch --no-dereference
fi
rm -f "$stamp"
