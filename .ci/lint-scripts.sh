#!/bin/sh
# Lints shell and Python files with ShellCheck and Ruff, and type-checks Python outside tests/ with mypy. The files in
# .ci/unlinted.txt are older than these checks; add none to that list.
set -eu
cd "$(dirname "$0")/.."

files() { git ls-files --cached --others --exclude-standard -- "$@" | grep -vxFf .ci/unlinted.txt || true; }

files '*.sh' .ci/run | xargs shellcheck -x

python=$(files '*.py')
if [ -z "$python" ]; then exit 0; fi
ruff=0.17.9
mypy=2.5.0
# mypy is compiled for one version of Python.
tools="$HOME/.cache/edgeflow/ruff-$ruff-mypy-$mypy-$(python3 -c 'import sys; print(sys.implementation.cache_tag)')"
if [ ! -x "$tools/bin/ruff" ]; then
	pip3 install --quiet --root-user-action=ignore --target "$tools" "ruff==$ruff" "mypy==$mypy"
fi
echo "$python" | xargs "$tools/bin/ruff" check --no-cache --line-length 130 --target-version py314
echo "$python" | sed '/^tests\//d' | PYTHONPATH="$tools" xargs --no-run-if-empty python3 -m mypy --strict --cache-dir /dev/null
