# Entry points; the logic is in scripts/.
.PHONY: help setup build run install uninstall package dist dev lint check test test-slow release-check test-skipped test-dashboard test-package test-rabbitmq4 compat fuzz soak bench bench-fleet bench-features bench-joins bench-zones bench-rollouts bench-shared bench-report fix clean

TARGET := $(or $(CARGO_TARGET_DIR),target)
RELEASE := $(TARGET)/release/grapevine
QUICK := $(TARGET)/debug/grapevine
SERVER_TESTS := cargo test --workspace --exclude web --no-default-features --test it
# Packagers can also set DESTDIR.
PREFIX ?= /usr/local
INSTALLED = $(DESTDIR)$(PREFIX)/bin/grapevine

help: ## list the targets
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | awk -F ':.*## ' '{ printf "make %-15s %s\n", $$1, $$2 }'

setup: ## install the WASM target and wasm-opt (undo: scripts/wasm-setup.sh --undo-all)
	@scripts/wasm-setup.sh

build: ## build the optimised binary with the dashboard: target/release/grapevine
	@scripts/build.sh

run: ## build with light optimisation and start the demonstration, or a server with other flags: make run ARGS="--peers 7"
	@scripts/build.sh --quick
	@"$(QUICK)" serve $(or $(ARGS),--demo)

# Builds nothing, so that it can be run as root.
install: ## copy the result of make build to PREFIX/bin: sudo make install, or make install PREFIX=$HOME/.local
	@test -x "$(RELEASE)" || { echo "error: $(RELEASE) not found: run make build first" >&2; exit 1; }
	@umask 022 && mkdir -p "$(DESTDIR)$(PREFIX)/bin"
	@install -m 755 "$(RELEASE)" "$(INSTALLED)"
	@echo "installed $(INSTALLED)"

uninstall: ## remove the binary from PREFIX/bin
	@rm -f "$(INSTALLED)"

package: ## build a Debian package and a tarball in target/package (BINARY=FILE packages an existing binary)
	@scripts/package.sh $(if $(BINARY),--binary "$(BINARY)")

dist: ## build static binaries for x86-64 and ARM64, with packages and install.sh, in target/dist (CPUS=x86_64 builds one)
	@scripts/dist.sh $(CPUS)

dev: ## serve the dashboard with live reload, proxying to a running server (installs Trunk)
	@scripts/wasm-setup.sh --dev
	@bash -c '. scripts/say.sh && . scripts/tools.sh && exec trunk serve'

lint: ## check formatting, and run clippy and shellcheck
	@scripts/lint.sh

check: lint ## lint, then run the library tests, which need no browser or server
	@scripts/test-setup.sh --runner
	@scripts/test-run.sh --workspace --exclude web --no-default-features --tests -E 'not (binary_id(server::it) | binary_id(shared::it) | test(shared_store))'

test: ## unpack the test servers and Chromium if missing, and run all but the slow tests, or any by name: make test ARGS=deployments::
	@scripts/test.sh $(ARGS)

test-slow: ## run the tests that make test leaves out (with ARGS, the same as make test)
	@scripts/test.sh $(or $(ARGS),--slow)

release-check: ## check what a release needs besides the tests, or some parts: make release-check PARTS="macos compat"
	@scripts/release-check.sh $(PARTS)

test-skipped: ## install the packages that make test lacked, and run the tests that it skipped (needs root)
	@scripts/test-skipped.sh

test-dashboard: ## build the optimised dashboard, and test its size and loading
	@scripts/test-dashboard.sh

test-package: ## test the installer, the static binaries and the packages, and the container image's contents (needs root and Debian; takes BINARY too)
	@scripts/test-package.sh $(if $(BINARY),--binary "$(BINARY)")

test-rabbitmq4: ## run the tests that need a broker against RabbitMQ 4 (needs micromamba)
	@scripts/test-rabbitmq4.sh

compat: ## run release 0.7.0 with this checkout: mixed overlays, upgrades, clients and a shared database
	@scripts/compat.sh

fuzz: ## fuzz the parsers and the protocol core: make fuzz SECONDS=600 (per target, default 60)
	@scripts/test-setup.sh --compiler
	@scripts/fuzz.sh $(SECONDS)

soak: ## run longer fault tests: make soak SEEDS=5000..9000 KILLS=500 (default 5,000 gossip and 10,000 rollout seeds, and 200)
	@GRAPEVINE_SEEDS=$(or $(SEEDS),1000..6000) cargo test --release -p shared --test it -- --nocapture convergence_ fetch_
	@GRAPEVINE_SEEDS=1..4 cargo test --release -p shared --test it -- meets_bounds meet_bounds percent_failure
	@GRAPEVINE_SEEDS=$(or $(SEEDS),1000..11000) cargo test --release -p grapevine-fleet --lib rollout_driver::tests::simulation -- --nocapture
	@scripts/test-setup.sh
	@GRAPEVINE_KILLS=$(or $(KILLS),200) $(SERVER_TESTS) multi_host::model
	@GRAPEVINE_KILLS=$(or $(KILLS),200) $(SERVER_TESTS) live_tree_is_complete
	@GRAPEVINE_PUSHES=48 $(SERVER_TESTS) random_edits
	@$(SERVER_TESTS) broker_cluster -- --ignored

bench: ## benchmark the codec, merging, reconciliation and the simulator
	@cargo bench -p shared --bench core

bench-fleet: build ## compare delivery to many machines with other tools (needs root): make bench-fleet ROWS="build-host stamped" REPEAT=3
	@scripts/bench-fleet.sh --repeat $(or $(REPEAT),1) $(ROWS)

bench-features: build ## time commands and API requests with 10,000 and 100,000 files, and with 100 and 1,000 operations
	@python3 bench/fleet/features.py "$(RELEASE)"

bench-joins: build ## measure 300 machines that join at once, and peers with 25 and 250 deployments
	@python3 bench/fleet/scale.py "$(RELEASE)"

bench-zones: ## simulate the delivery of 1 GiB to 1,000 machines in five zones
	@cargo test --release -p shared --test it thousand_machines_in_five_zones -- --ignored --nocapture

bench-rollouts: build ## compare staged rollouts with Nomad (needs root, and micromamba or NOMAD=BINARY): make bench-rollouts REPEAT=3
	@scripts/bench-rollouts.sh --repeat $(or $(REPEAT),3)

bench-shared: build ## benchmark servers on PostgreSQL and S3; with OLDER=BINARY, compare embedded storage with that build instead
	@scripts/test-setup.sh
	@cargo bench -p grapevine-backends --bench shared_storage -- "$(abspath $(RELEASE))" $(abspath $(OLDER))

bench-report: build ## benchmark the overlay over TCP and write target/bench-report/report.md (25 minutes; needs Node.js 26, and root and nft for partitions)
	@node scripts/bench-report.mjs $(RUNS)

fix: ## format the code and apply clippy's fixes
	@cargo fmt --all
	@cargo clippy --workspace --exclude web --all-targets --fix --allow-dirty --allow-staged

clean: ## remove build output
	@cargo clean
	@rm -rf web/dist
