#!/usr/bin/env bash
# Prints the arguments with which Cargo builds the tests whose names contain one of the filters. It may select more.
#
#   scripts/test-targets.sh [FILTER...] [OPTION...]   without a filter, all tests; without arguments, all but the views' tests
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# The `dashboard` crate's default feature is its views, whose native build of Leptos takes minutes.
WITHOUT_VIEWS=--no-default-features

select_all() {
    echo --workspace --exclude web --tests "$@"
    exit
}

# may_match SOURCE FILTER: a test's name consists of its file's path, the modules in that file, and a word of its text.
may_match() {
    local modules=${2%::*} last=${2##*::} file module
    [[ $2 = *::* ]] || modules=
    while read -r file; do
        for module in ${modules//::/ }; do
            [[ ${file%.rs}/ = *"$module"/* ]] || grep -qE "mod \w*$module \{" "$file" || continue 2
        done
        if [[ $file = *"$last"* ]] || grep -qE "^[^/]*$last" "$file"; then return 0; fi
    done < <(grep -rlE --include='*.rs' '#\[(tokio::)?test|_tests!|proptest!' "$1")
    return 1
}

[ $# -gt 0 ] || select_all "$WITHOUT_VIEWS"
[[ $1 != -* ]] || select_all
# An option's value counts as a filter, which can only select more.
filters=()
for word; do
    if [[ $word =~ ^[[:alnum:]_:]+$ ]]; then filters+=("$word"); fi
done
set -- "${filters[@]}"

selected=()
for dir in shared shared/control web/model server server/client server/{common,dev,hub,peer}/*; do
    package=$(sed -n 's/^name = "\(.*\)"/\1/p;T;q' "$dir/Cargo.toml")
    for source in "$dir"/src "$dir"/tests/*.rs "$dir"/tests/*/main.rs; do
        [ -e "$source" ] || continue
        source=${source%/main.rs}
        if [ "$source" = "$dir/src" ]; then target=--lib; else target=--test=$(basename "$source" .rs); fi
        for filter; do
            if may_match "$source" "$filter"; then selected+=("--package=$package" "$target"); fi
        done
    done
done
features=("$WITHOUT_VIEWS")
for filter; do
    if may_match web/model/src/views "$filter"; then features=(); fi
done
[ ${#selected[@]} -gt 0 ] || select_all "${features[@]}"
printf '%s\n' --package=grapevine-test-features "${selected[@]}" "${features[@]}" | sort -u | xargs
