#!/bin/sh
# Prints the licences of the libraries that are linked into the programs, from the files of their crates. Each text comes once,
# behind the names of those that have it. Usage: sh deploy/licenses.sh
set -eu

cd "$(dirname "$0")/.."
cargo="${CARGO:-cargo}"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
host=$(rustc -vV | sed -n 's/^host: //p')

# Where each crate is; then name, version, licence and repository of those that are linked. Packages of this one have a path.
"$cargo" metadata --locked --format-version 1 --filter-platform "$host" | grep -o '"manifest_path":"[^"]*' |
	sed 's/^"manifest_path":"//; s|/Cargo.toml$||' >"$work/places"
"$cargo" tree --locked --edges normal --prefix none --format '{p}|{l}|{r}' -p ef-client -p ef-coordinator -p ef-worker |
	grep . | grep -v ' (/' | sed 's/ (\*)$//; s/ (proc-macro)//; s/ v/|/' | sort -u >"$work/libraries"
awk -F '|' 'NR == FNR { place = $0; sub(/.*\//, "", place); of[place] = $0; next }
	{ print of[$1 "-" $2] "|" $1 " " $2 " (" $3 ")|" $4 }' "$work/places" "$work/libraries" >"$work/crates"

# Files with a licence, a notice or a copyright, also those of C libraries within a crate, and a sum of each.
cut -d '|' -f 1 "$work/crates" | tr '\n' '\0' | xargs -0 sh -c 'find "$@" -maxdepth 5 -type f \( -iname "licen[cs]e*" \
	-o -iname "copying*" -o -iname "notice*" -o -iname "copyright*" -o -iname "unlicense*" \) -print0' sh |
	grep -zvE '\.(c|cc|go|h|java|js|json|py|rs|sh|toml|ya?ml)$' | xargs -0 cksum | sort >"$work/texts"
cksum LICENSE deploy/async-opcua-notice.txt >>"$work/texts"

awk -F '|' -v missing="$work/missing" '
	function note(sum, name) { if (!((sum, name) in seen)) { seen[sum, name]; names[sum] = names[sum] name "\n" } }
	function owner(place,  url, terms) {
		url = repository[place]; sub(/\/[^\/]*$/, "", url)
		terms = name[place]; sub(/^[^(]*/, "", terms)
		return url == "" ? place : url terms
	}
	NR == FNR { name[$1] = $2; repository[$1] = $3; next }
	{
		split($0, part, " ")
		sum = part[1] " " part[2]
		path = substr($0, length(sum) + 2)
		if (!(sum in file)) { file[sum] = path; order[++count] = sum }
		if (path == "LICENSE") { apache = sum; next }
		if (path == "deploy/async-opcua-notice.txt") { opcua = sum; next }
		place = path
		while (!(place in name) && sub(/\/[^\/]*$/, "", place)) { }
		note(sum, name[place])
		has[place] = has[place] sum "|"
		if (!(repository[place] in family)) family[repository[place]] = place
		if (!(owner(place) in sibling)) sibling[owner(place)] = place
	}
	END {
		note(apache, "the standard library of Rust (MIT OR Apache-2.0), copyright its contributors")
		# A crate without a file has those of another one of its repository, or the one text of the Apache License, or those
		# of a crate with the same owner and licence.
		for (place in name) {
			if (name[place] ~ /^async-opcua-/) { note(opcua, name[place]); continue }
			if (place in has) continue
			found = has[family[repository[place]]]
			if (found == "" && name[place] ~ /Apache-2.0/) found = apache "|"
			if (found == "") found = has[sibling[owner(place)]]
			if (found == "") print name[place] > missing
			for (at = split(found, sums, "|") - 1; at > 0; at--) note(sums[at], name[place])
		}
		for (at = 1; at <= count; at++) {
			print "------------------------------------------------------------------------"
			print names[order[at]]
			while ((getline line < file[order[at]]) > 0) print line
			close(file[order[at]])
			print ""
		}
	}' "$work/crates" "$work/texts"
# The libraries in the web page.
cat coordinator/ui/dist/licenses.txt
if [ -s "$work/missing" ]; then echo "no licence text of: $(cat "$work/missing")" >&2; exit 1; fi
