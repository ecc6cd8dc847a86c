# Shared by `run`, `test` and `long`, which source it: steps whose failures are collected, and rows of steps that run at the same time.

begun=$SECONDS
work=$(mktemp -d)
export work

# step <what> <command…>: runs a command, and prints its duration. A failure is also recorded for the summary.
step() {
    local what=$1 outcome=0 from=$SECONDS
    shift
    printf '\n== %s\n   %s\n' "$what" "$*"
    "$@" || outcome=$?
    printf '== %s: exit code %d, %d s\n' "$what" "$outcome" $((SECONDS - from))
    ((outcome == 0)) || echo "$what" >>"$work/failed"
    return "$outcome"
}

# job <what> <command…>: a step that runs beside others. Its output is printed in one piece, and its failure stops nothing.
job() {
    local log
    log=$(mktemp "$work/XXXXXX.log")
    # The summary repeats the first lines about each failed test, for readers who see only the end of the output.
    step "$@" >"$log" 2>&1 </dev/null || grep -m 3 -A 12 '^---- ' "$log" | cut -c 1-400 >>"$work/failed" || true
    flock "$work" cat "$log"
    rm "$log"
}

# suite <package/name> [argument…]: runs a test program directly, because `cargo test` runs only one at a time.
suite() {
    local name=$1 directory program
    shift
    IFS=$'\t' read -r _ directory program < <(awk -F '\t' -v name="$name" '$1 == name' "$work/suites")
    job "$name" env -C "$directory" "$program" "$@"
}

# Turns cargo's messages into one line per test program: package/name, the package's directory, and the program.
# The package is named without its prefix `flotilla-`; unit tests are named `lib` or `bin-NAME`.
list_suites() {
    local pattern='"manifest_path":"([^"]*)/Cargo.toml".*"kind":\["([a-z]*)"\].*"name":"([^"]*)".*"test":true\},"features".*"executable":"([^"]*)"'
    local directory kind name program package
    sed -nE "s|.*$pattern.*|\1\t\2\t\3\t\4|p" | while IFS=$'\t' read -r directory kind name program; do
        package=$(sed -nE '/^name = /{s/^name = "(flotilla-)?(.*)"/\2/p;q}' "$directory/Cargo.toml")
        case $kind in
        lib) name=lib ;;
        bin) name=bin-$name ;;
        esac
        printf '%s\t%s\t%s\n' "$package/$name" "$directory" "$program"
    done
}

build() {
    cargo test --workspace --no-run --message-format=json-render-diagnostics | list_suites | sort >"$work/suites"
}

# Lets this row use only the processor time that the others leave. The kernel may first divide that time among sessions
# (autogroups), so this session's weight is lowered as well.
lower_priority() {
    # Not every kernel has autogroups, and it limits how often ordinary users change them.
    { echo 19 >/proc/self/autogroup; } 2>/dev/null || true
    chrt --idle --pid 0 $$
}

export -f step job suite lower_priority

declare -A rows=()

# An interrupted run ends its rows, and prints their unfinished output.
clean_up() {
    local row log
    for row in "${rows[@]}"; do
        kill -- "-$row" 2>/dev/null || true
    done
    for log in "$work"/*.log; do
        [[ ! -e $log ]] || cat "$log"
    done
    rm -rf "$work"
}
trap clean_up EXIT

# run_rows <function…>: runs the functions at the same time, each in a session of its own, and waits for all of them.
run_rows() {
    local row
    for row in "$@"; do
        export -f "${row?}"
        setsid bash -euo pipefail -c "$row" &
        rows[$row]=$!
    done
    for row in "${!rows[@]}"; do
        wait "${rows[$row]}" || echo "$row" >>"$work/failed"
        unset "rows[$row]"
    done
}

# Prints the failures, and exits with 1 if there were any.
finish() {
    if [[ -e $work/failed ]]; then
        printf '\n== FAILED after %d s:\n' $((SECONDS - begun))
        cat "$work/failed"
        exit 1
    fi
    printf '\n== passed in %d s\n' $((SECONDS - begun))
}

# A fresh machine has no package lists, and the lab installs from them.
if ((EUID == 0)) && command -v apt-get >/dev/null && ! ls /var/lib/apt/lists/*_Packages* >/dev/null 2>&1; then
    step 'package lists' apt-get update -q
fi
