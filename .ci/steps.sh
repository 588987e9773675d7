# What `.ci/run`, `.ci/full` and the other checks share. For `run_steps`, a script lists its steps in STEPS, and has a function per step.

# An incremental build can hide that a future exceeds the compiler's recursion limit.
export CARGO_INCREMENTAL=0
# librdkafka ignores Cargo's profile, and compiles several times faster without optimisation. `CFLAGS` would also slow SQLite down.
export GNUMAKEFLAGS='--eval=%.o:CFLAGS+=-O0\ -g0'

# `cargo clippy` would check all dependencies a second time. So Cargo compiles this workspace with `clippy-driver`, which also
# generates code. The driver turns MIR optimisations off. `.ci/full` tests the code that rustc generates.
compile_with_clippy() {
    export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings
}

# Installs tools, and adds them to PATH.
tools() {
    tests/install "$@"
    for tool in "$@"; do
        PATH="$PWD/.tools/programs/$tool:$PATH"
    done
}

# Checks `outbox` with each set of features that the options of cargo-hack choose. A warning is a failure, because users see it.
check_features() {
    tools cargo-hack
    # cargo-hack names only the manifest, and with the root's manifest Cargo selects all default members.
    export CARGO_ALIAS_CHECK_OUTBOX='check --package outbox --lib'
    # `-D warnings` in RUSTFLAGS would compile all dependencies again.
    CARGO_TERM_COLOR=never cargo hack check-outbox -p outbox "$@" 2>&1 |
        awk '{ print; fflush() } /^warning: `outbox/ { has_warned = 1 } END { exit has_warned }'
}

# Runs one step. `variants-3` calls the function `variants` with the argument 3. A file in the folder PASSED, if set, records its success.
step() {
    local began=$SECONDS
    printf '\n==> %s\n' "$1"
    current=$1
    [ -z "${PASSED:-}" ] || rm -f "$PASSED/$1"
    ${1/-/ }
    current=
    [ -z "${PASSED:-}" ] || touch "$PASSED/$1"
    printf -v line '%5d s  %s\n' $((SECONDS - began)) "$1"
    times+=$line
    printf '<== %s' "$line"
}

# A script can replace this function, to print more above the times of the steps.
print_details() {
    :
}

print_times() {
    print_details || true
    printf '\n%s%5d s  in total\n' "$times" "$SECONDS"
    [ -z "$current" ] || echo "The step \`$current\` has failed. Repeat it with \`$0 $current\`."
}

# Runs the named steps, or else all. It ends at the first failure. `--list` prints the names.
run_steps() {
    if [ "$*" = --list ]; then
        printf '%s\n' "${STEPS[@]}"
        return
    fi
    for name in "$@"; do
        [[ " ${STEPS[*]} " = *" $name "* ]] || { echo "\`$name\` is no step. The steps are: ${STEPS[*]}" >&2; exit 2; }
    done
    [ $# != 0 ] || set -- "${STEPS[@]}"
    times= current=
    trap print_times EXIT
    for name in "$@"; do
        step "$name"
    done
}
