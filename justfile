# Shortcuts for development. `just verify` runs the same checks as CI.

default:
    @just --list

# Runs all checks of CI. May install missing Debian packages with sudo.
verify:
    .ci/run
    .ci/run --extended

# Runs one step of CI; `.ci/run --help` lists them.
step name:
    .ci/run {{name}}

# Formats the code and applies Clippy's automatic fixes.
fix:
    cargo fmt --all
    cargo clippy --workspace --all-targets --all-features --fix --allow-dirty --allow-staged

# Checks style and documents only.
tidy:
    cargo test -p windlass-tests --test tidy

# Runs one decoder, or each in turn, under libFuzzer (needs a C++ compiler).
fuzz target="" seconds="60":
    tests/checks/fuzz/run {{quote(target)}} --seconds {{quote(seconds)}}

# Starts a server, a worker and the dashboard on http://127.0.0.1:7420
dev *args:
    cargo run -- dev {{args}}

# Builds the wheels, npm packages, .deb and archive into target/dist; `just dist python` builds only the wheels.
dist *args:
    deploy/dist {{args}}

# Builds the manual with its search and references into target/site.
site:
    docs/site/build

# Measures rates and latencies on this machine.
bench *args:
    cargo run --profile dist -p windlass-scheduler -- bench {{args}}

# Runs an hour of mixed load with faults and writes a report to target/soak; `just soak 5` takes five minutes. Full disks need root.
soak minutes="60" *args:
    cargo build --release -p windlass-scheduler --bin windlass
    cargo build -p windlass-tests --bin soak
    WINDLASS_BINARY=target/release/windlass target/debug/soak --minutes {{minutes}} {{args}}

# Builds the last release, then tests a rolling upgrade to this version and back under load. Takes several minutes.
upgrade *args:
    tests/failures/upgrade/run {{args}}

# Benchmarks Windlass and other queues for about 30 minutes and updates docs. `just compare --quick` takes five and only prints the results.
compare *args:
    bench/compare --all {{ if args == "" { "--out docs/benchmarks" } else { args } }}

# Runs random AMQP programs against Windlass and RabbitMQ 4.2; needs pika, and rabbitmq-server on the PATH or named with --rabbitmq.
rabbitmq *args:
    cargo build --release -p windlass-scheduler --bin windlass
    python3 tests/protocols/amqp/rabbitmq/compare.py --windlass target/release/windlass {{args}}

# Compares the instructions per job of the hot paths with their budget; `just budget --write` records the current counts.
budget *args:
    tests/checks/budget/check {{args}}

# Counts the lines of the product's Rust sources at a commit, without tests.
lines commit="HEAD":
    @git grep -I '' {{commit}} -- 'core/*src/*.rs' 'worker/*src/*.rs' 'scheduler/*src/*.rs' 'dashboard/src/*.rs' ':!*_test.rs' ':!*/tests.rs' | awk -F: \
        '$2 != file { file = $2; tests = 0 } /^[^:]*:[^:]*:mod tests [{]/ { tests = 1; lines-- } !tests { lines++ } END { print lines }'
