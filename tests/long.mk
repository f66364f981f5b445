# The long tests, GPU checks and benchmarks, which `make help-all` lists. The Makefile includes this file.

# the commit of the last release: upgrades start from it
RELEASED = $(lastword $(shell cat tests/stored/releases.txt))
RELEASED_BINARY = $${BEFORE:-$$(scripts/binary-of.sh $(RELEASED))}
RELEASED_CLIENT = $$(scripts/client-of.sh $(RELEASED))/clients/python/src
DIST_BINARY := $(BINARY) --package assay --profile dist
# With both packages and --examples, the command has the features of the Rust benchmarks, so that they share one build.
BENCH_FLAGS := --profile dist --package tests --package assay
BENCH_BINARY := $(BINARY) $(BENCH_FLAGS) --bin assay --examples
BENCH := cargo bench $(BENCH_FLAGS)
ANY_NVCC = $${NVCC:-$(CURDIR)/deploy/cuda/nvcc-standin}

##@ Long tests (tests/README.md says when to run each, and sizes are of disk space)

test-docs: docs ## run the guides' commands, and check the generated reference
	@scripts/deps.sh build test; binary=$$(scripts/stage.sh build $(BINARY)); scripts/docs.sh test "$$binary"

test-run: ## send the batches of trainers to hosts under network faults; needs root, and runs for MINUTES (30) in the order of SEED (1)
	@scripts/deps.sh build test
	@[ "$$(id -u)" -ne 0 ] || scripts/deps.sh hosts
	@ASSAY_RUN_MINUTES=$(or $(MINUTES),30) ASSAY_RUN_SEED=$(or $(SEED),1) \
		scripts/stage.sh run scripts/dev-cargo.sh test --test tests -- cluster::run:: --nocapture

test-slurm: ## run the guides' jobs on a real Slurm, with a requeue and a lost node; needs root, Debian 12 and 6 GB, and FLAGS are for pytest
	@scripts/deps.sh test hosts; binary=$$(scripts/stage.sh build $(BINARY)); tests/slurm/run.sh "$$binary" $(FLAGS)

test-upgrade: ## upgrade a cluster from the last release under load; BEFORE is another revision, or a program's path
	@scripts/deps.sh test; tests/upgrade/run.sh "$${BEFORE:-$(RELEASED)}"

test-long-step: ## score a step of three timeouts from eight TRL workers, and kill a shard; BEFORE is the program of the last release
	@scripts/deps.sh test; binary=$$(scripts/stage.sh build $(BINARY)); before=$(RELEASED_BINARY); \
	tests/long-step/run.sh "$$binary" "$$before"

fuzz: ## give randomly damaged input to all parsers and loaders, on all cores
	@scripts/stage.sh build scripts/dev-cargo.sh test --lib --bins --no-run
	@TEST_DEPTH=fuzz scripts/dev-cargo.sh test --lib --bins fuzz_ -- --nocapture --test-threads 1

test-clients: ## test the Python client with the real trainers and SDKs; needs 14 GB
	@scripts/deps.sh hosts; binary=$$(scripts/stage.sh build $(BINARY)); \
	ASSAY_BINARY="$$binary" scripts/test-python.sh sdks trl; clients/python/tests/recipes/run.sh "$$binary"

test-policies: ## try the templates of TRL and LLaMA-Factory on the trainers' routes; needs 7 GB, ONLY selects some, and BEFORE is the program of the last release
	@binary=$$(scripts/stage.sh build $(BINARY)); before=$(RELEASED_BINARY); \
	ASSAY_BEFORE="$$before" clients/python/tests/policies/run.sh "$$binary"

test-engines: ## run judges and reward models in the real vLLM and llama.cpp, with faults; needs micromamba and 9 GB
	@binary=$$(scripts/stage.sh build $(BINARY)); tests/engines/run.sh "$$binary"

test-rollouts: ## send 1,000 samples of a base model through trainers' reward code; needs 7 GB
	@scripts/deps.sh test; binary=$$(scripts/stage.sh build $(BINARY)); clients/python/tests/rollouts/run.sh "$$binary"

test-ray: ## run the Ray guide and verl's reward manager on two nodes, with faults; needs root and 7 GB, and FLAGS are for pytest
	@scripts/deps.sh test hosts; binary=$$(scripts/stage.sh build $(BINARY)); tests/ray/run.sh "$$binary" $(FLAGS)

test-trainers: ## compare scores with TRL, LLaMA-Factory and OpenRLHF; needs 18 GB, CASES selects some, and TRAIN=no only checks again
	@scripts/deps.sh test; binary=$$(scripts/stage.sh build $(BINARY)); tests/trainers/run.sh "$$binary" $(CASES)

test-grpc: ## run the gRPC guide with grpcurl, grpcio, Go and nginx
	@binary=$$(scripts/stage.sh build $(BINARY)); tests/grpc/run.sh "$$binary"

test-cross-encoders: ## compare scores with those of sentence-transformers; needs 6 GB
	@binary=$$(scripts/stage.sh build $(BINARY)); tests/cross-encoders/run.sh "$$binary"

test-tokenizers: ## compare token ids with transformers, for Gemma, Llama and Qwen
	@scripts/deps.sh tokenizers; scripts/test.sh all published_tokenizers

test-first-run: ## run first-run, and find the hacked responses on the page in Chromium
	@scripts/deps.sh trl; binary=$$(scripts/stage.sh build $(BINARY)); scripts/first-run.sh "$$binary" $(DEMO_MODEL) --browser

test-27b: ## score with all 46 layers of the 27B in under 12 GB of memory; needs 55 GB of disk, or DISK_GB; MODEL names the published model, and DTYPE=bf16 the dtype of its card
	@scripts/deps.sh test; binary=$$(scripts/stage.sh build $(RELEASE_BINARY)); tests/disk/run.sh "$$binary"

test-dist: ## install from dist/ without Rust, and score; CHECKS may also name cuda and git
	@tests/install/check.py $(CHECKS)

test-arm: deps ## build for Linux on Arm, and compare with the golden bits under qemu; CONVERSATIONS sets their number for each checkpoint (3)
	@scripts/deps.sh arm; tests/arm/run.sh

test-advisories: ## check the locked crates against the advisories of RustSec
	@deny=$$(scripts/tool.sh cargo-deny); "$$deny" --workspace check advisories

test-hf-hub: ## check that hf-hub still has the gaps that our hub client fills
	@rm -f tests/hf-hub/Cargo.lock; cargo test --manifest-path tests/hf-hub/Cargo.toml --target-dir target/hf-hub

test-deploy: ## test the chart, rules, dashboards and images; needs Docker for the containers, and FLAGS are for pytest
	@tests/deploy/run.sh $(FLAGS)

test-kube: ## install, upgrade and roll back the chart on a real Kubernetes; needs what tests/kube/README.md lists, and FLAGS are for pytest
	@tests/kube/run.sh $(RELEASED) $(FLAGS)

##@ GPU code

# the second time as `make cuda` builds it, without what trials and tests add
check-cuda: ## lint everything with the GPU code, and compile the kernels with $NVCC if set
	@KERNEL_NVCC="$(ANY_NVCC)" scripts/dev-cargo.sh clippy --all-targets -- -D warnings
	@NVCC="$(ANY_NVCC)" cargo clippy --package model --features cuda -- -D warnings

test-abi: deps ## compare our declarations of NVIDIA's libraries with their headers; needs 1 GB
	@tests/gpu/abi.sh

gpu-trial: deps ## pack target/gpu-trial.tar.xz, which tries everything on a real GPU
	@tests/gpu/archive.sh

##@ Benchmarks

bench: ## measure speed beside transformers, ONNX Runtime and llama.cpp
	@binary=$$(scripts/stage.sh build $(BENCH_BINARY)); tests/benches/run.sh "$$binary" $(BENCH_FLAGS)

bench-batches: ## measure how far scores move between batches in transformers, vLLM and Assay; needs 9 GB
	@binary=$$(scripts/stage.sh build $(RELEASE_BINARY)); tests/benches/scripts/bench-batches.sh "$$binary"

bench-engines: ## measure the time that a gateway adds to an RL step in vLLM; needs 9 GB
	@binary=$$(scripts/stage.sh build $(RELEASE_BINARY)); tests/benches/scripts/bench-engines.sh "$$binary"

bench-policies: ## compare the cost of reading a policy's template with that of a built-in format; needs 7 GB
	@binary=$$(scripts/stage.sh build $(RELEASE_BINARY)); clients/python/tests/policies/run.sh "$$binary" bench_speed.py

bench-instructions: ## count instructions with callgrind, beside the last release; BEFORE is another revision, or a program's path; ONLY selects of f32, int16-full, encoder and gateway
	@tests/benches/scripts/bench-instructions.sh "$${BEFORE:-$(RELEASED)}" $(ONLY)

bench-fleet: ## measure what 64 and 512 replicas cost etcd and a gateway
	@scripts/deps.sh test; ulimit -n 16384; scripts/stage.sh build cargo build $(BENCH_FLAGS) --bin assay --bench fleet; \
	scripts/stage.sh fleet $(BENCH) --bench fleet

bench-timing: ## compare latencies, fair shares and timeouts with their limits; needs an idle machine
	@TEST_DEPTH=full SHOW_OUTPUT=1 scripts/test.sh all ::timed::

bench-client: ## measure the Python client's processor time with 8,192 concurrent calls
	@binary=$$(scripts/stage.sh build $(BINARY)); \
	ASSAY_BINARY="$$binary" PYTHONPATH=clients/python/src scripts/python.sh base python tests/benches/scripts/bench-client.py

bench-step: ## send large steps through the Python client, to imitated engines; ONLY selects of large, workers and fleet
	@binary=$$(scripts/stage.sh build $(BENCH_BINARY)); client=$(RELEASED_CLIENT); \
	ASSAY_BINARY="$$binary" PYTHONPATH=clients/python/src \
		scripts/python.sh test python tests/benches/scripts/bench-step.py "$$client" $(ONLY)

bench-feed: ## measure how many imitated engines one gateway and one trainer keep busy; ONLY selects steps
	@binary=$$(scripts/stage.sh build $(RELEASE_BINARY)); ASSAY_BINARY="$$binary" PYTHONPATH=clients/python/src \
		scripts/python.sh test python tests/benches/scripts/bench-feed.py $(ONLY)

bench-waits: ## send long steps under faults and limits, beside the last release; BEFORE is its program, and ONLY selects steps
	@binary=$$(scripts/stage.sh build $(BINARY)); before=$(RELEASED_BINARY); client=$(RELEASED_CLIENT); \
	ASSAY_BINARY="$$binary" scripts/python.sh test python tests/benches/scripts/bench-waits.py "$$before" "$$client" $(ONLY)

bench-select: ## measure assay select with ten million responses; needs 3 GB
	@binary=$$(scripts/stage.sh build $(DIST_BINARY)); python3 tests/benches/scripts/bench-select.py "$$binary"

bench-disk: ## measure the speed of weights from disk; python3 needs torch, transformers and accelerate
	@binary=$$(scripts/stage.sh build $(DIST_BINARY)); PYTHONPATH=tests/disk "$${PYTHON:-python3}" tests/benches/scripts/bench-disk.py "$$binary"

bench-start: ## measure downloads and the time to a first result; needs 14 GB, and python3 needs torch and transformers
	@binary=$$(scripts/stage.sh build $(DIST_BINARY)); \
	"$${PYTHON:-python3}" tests/benches/start/download.py "$$binary"; \
	"$${PYTHON:-python3}" tests/benches/start/first_score.py "$$binary" $(BEFORE)

bench-wake: ## measure the host's part of sleep and wake on the fake driver; needs 5 GB, and BEFORE is another program with CUDA
	@scripts/deps.sh test; binary=$$(NVCC="$(ANY_NVCC)" scripts/stage.sh build $(RELEASE_BINARY) --features cuda); \
	PYTHONPATH=tests/gpu:tests/gpu/command python3 tests/benches/start/wake.py "$$binary" $(BEFORE)

bench-judges: ## measure how well three small models judge, and whether reasoning helps; needs 13 GB, and RESPONSES sets how many get reasons (16)
	@binary=$$(scripts/stage.sh build $(DIST_BINARY)); tests/benches/judges/run.sh "$$binary" $(RESPONSES)
