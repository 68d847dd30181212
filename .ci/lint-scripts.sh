#!/bin/sh
# Lints shell and Python files with ShellCheck and Ruff, and type-checks Python outside tests/ with mypy. The files in
# .ci/unlinted.txt are older than these checks; add none to that list.
set -eu
cd "$(dirname "$0")/.."

files() { git ls-files --cached --others --exclude-standard -- "$@" | grep -vxFf .ci/unlinted.txt || true; }

files '*.sh' .ci/run | xargs shellcheck -x

python=$(files '*.py')
if [ -z "$python" ]; then exit 0; fi
tools="$HOME/.cache/edgeflow/python-linters"
if [ ! -x "$tools/bin/ruff" ]; then
	pip3 install --quiet --root-user-action=ignore --target "$tools" 'ruff==0.17.8' 'mypy==2.5.0'
fi
echo "$python" | xargs "$tools/bin/ruff" check --no-cache --line-length 130
echo "$python" | sed '/^tests\//d' | PYTHONPATH="$tools" xargs --no-run-if-empty python3 -m mypy --strict --cache-dir /dev/null
