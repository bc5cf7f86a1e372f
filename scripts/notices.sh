#!/usr/bin/env bash
# Prints the licence notices of the libraries in the binary and its dashboard. Identical texts appear once.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export LC_ALL=C

# Prints "NAME vVERSION|LICENCE" for each library. Workspace members have a path instead.
libraries() {
    cargo tree --locked --edges normal,no-proc-macro --prefix none --format '{p}|{l}' "$@" | sed 's/ (\*)$//; /(\//d'
}

list=$({
    libraries -p server && libraries -p server --target x86_64-unknown-linux-musl && libraries -p web --target wasm32-unknown-unknown
} | sort -u)
declare -A printed
echo "Grapevine includes the following libraries."
while IFS='|' read -r package licence; do
    printf '\n==== %s: %s\n' "$package" "$licence"
    sources=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"${package/ v/-}")
    files=$(find "${sources[0]}" -maxdepth 2 -type f \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) ! -name '*.rs' | sort)
    while IFS= read -r file; do
        [ -n "$file" ] || continue
        name=${file#"${sources[0]}"/}
        hash=$(sha256sum <"$file")
        if [ -n "${printed[$hash]:-}" ]; then
            printf '\n---- %s: see %s\n' "$name" "${printed[$hash]}"
        else
            printed[$hash]="$name of $package"
            printf '\n---- %s\n\n' "$name"
            cat "$file"
        fi
    done <<<"$files"
done <<<"$list"
