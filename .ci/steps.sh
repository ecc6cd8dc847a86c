# Shared by `run`, `test` and `full`, which source it: steps whose failures are collected, and the tests that they run.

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
    step "$@" >"$log" 2>&1 </dev/null || summarise "$log"
    flock "$work" cat "$log"
    rm "$log"
}

# summarise <log>: repeats the first lines about each failed test in the summary, for readers who see only the end.
summarise() {
    grep -m 3 -A 12 '^---- ' "$1" | cut -c 1-400 >>"$work/failed" || true
}

# program <package/name> [argument…]: runs a test program directly, because `cargo test` runs only one at a time.
program() {
    local name=$1 directory path
    shift
    IFS=$'\t' read -r _ directory path < <(awk -F '\t' -v name="$name" '$1 == name' "$work/programs")
    env -C "$directory" "$path" "$@"
}

# Turns cargo's messages into one line per test program: package/name, the package's directory, and the program.
# The package is named without its prefix `flotilla-`; unit tests are named `lib` or `bin-NAME`.
list_programs() {
    local pattern='"manifest_path":"([^"]*)/Cargo.toml".*"kind":\["([a-z]*)"\].*"name":"([^"]*)".*"test":true\},"features".*"executable":"([^"]*)"'
    local directory kind name path package
    sed -nE "s|.*$pattern.*|\1\t\2\t\3\t\4|p" | while IFS=$'\t' read -r directory kind name path; do
        package=$(sed -nE '/^name = /{s/^name = "(flotilla-)?(.*)"/\2/p;q}' "$directory/Cargo.toml")
        case $kind in
        lib) name=lib ;;
        bin) name=bin-$name ;;
        esac
        printf '%s\t%s\t%s\n' "$package/$name" "$directory" "$path"
    done
}

# Builds the product, the lab's programs and all tests.
build() {
    cargo test --workspace --no-run --message-format=json-render-diagnostics | list_programs | sort >"$work/programs" || return
    # `cargo test` builds a package's program only if it has integration tests, and the product's package has none.
    cargo build || return
    local target
    target=$(cargo metadata --no-deps --format-version=1 | sed -E 's/.*"target_directory":"([^"]*)".*/\1/')
    export built=$target/debug
    # Otherwise each test program would ask cargo for it.
    export FLOTILLA_BIN=$built/flotilla
}

# Makes clippy the compiler of our crates, so that one build gives the lints and the tests. Nobody debugs these builds.
lint_while_building() {
    RUSTC_WORKSPACE_WRAPPER=$(command -v clippy-driver)
    export RUSTC_WORKSPACE_WRAPPER CARGO_PROFILE_DEV_DEBUG=none CARGO_PROFILE_TEST_DEBUG=none
}

# without_warnings <argument…>: runs cargo, and fails if it prints a warning. Cargo repeats those of a cached build.
without_warnings() {
    cargo --color=never "$@" 2>&1 | tee "$work/warnings" && ! grep -qE '^warning: .* generated [0-9]+ warning' "$work/warnings"
}

# Runs every test program but those on real engines and of the simulation, one on each core. Some tests wait in real time
# or measure a process, so each program gets one thread.
unit_tests() {
    # shellcheck disable=SC2016
    cut -f 1 "$work/programs" | grep -vxE 'integration/engines|sim/simulation' |
        xargs -P "$(nproc)" -n 1 bash -c 'job "$1" program "$1" --quiet --test-threads=1' -
    job 'examples in the documentation' cargo test --workspace --doc
}

# lab_job <what> <command…>: a job that needs real engines and cannot skip itself.
lab_job() {
    local reason
    if [[ ${FLOTILLA_LAB:-} == required ]] || reason=$("$built/lab" doctor 2>&1); then
        job "$@"
    else
        printf '\n== %s: skipped\n%s\n' "$1" "$reason"
    fi
}

# cases <what> [argument…]: runs cases on real engines, and prints each as it ends.
cases() {
    # Engines and clients are Go programs, and use less processor time if they collect garbage less often.
    GOGC=${GOGC:-400} step "$1" program integration/engines "${@:2}" 2>&1 </dev/null | tee "$work/cases" || summarise "$work/cases"
}

export -f step job summarise program

# An interrupted run prints the output of its unfinished jobs.
clean_up() {
    local log
    for log in "$work"/*.log; do
        [[ ! -e $log ]] || cat "$log"
    done
    rm -rf "$work"
}
trap clean_up EXIT

# Prints the failures and exits with 1, if there were any.
stop_if_failed() {
    if [[ -e $work/failed ]]; then
        printf '\n== FAILED after %d s:\n' $((SECONDS - begun))
        cat "$work/failed"
        exit 1
    fi
}

finish() {
    stop_if_failed
    printf '\n== passed in %d s\n' $((SECONDS - begun))
}

# A fresh machine has no package lists, and the lab installs from them.
if ((EUID == 0)) && command -v apt-get >/dev/null && ! ls /var/lib/apt/lists/*_Packages* >/dev/null 2>&1; then
    step 'package lists' apt-get update -q
fi
