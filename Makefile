# The daily commands, which `make` alone lists. scripts/ holds what takes more than a line.

# not .SHELLFLAGS, which the make 3.81 of macOS ignores
SHELL := /usr/bin/env bash -euo pipefail
.DEFAULT_GOAL := help

# a small Gemma-2, trained with generated word problems: docs/guide/train.md
DEMO_MODEL := demo/word-problems
DEMO_INPUT := docs/model-card.jsonl
# these build the command where that has to be, and print its path
BINARY := scripts/binary.sh
RELEASE_BINARY := $(BINARY) --package assay --release
DEMO_BINARY := scripts/stage.sh "build, which takes some minutes the first time" $(BINARY)
USE_NVCC = KERNEL_NVCC=$$(deploy/cuda/tree.sh target/cuda); export KERNEL_NVCC
LIST := awk -f scripts/help.awk

##@ Start here

demo: ## start a gateway and two shards, and score two answers through gRPC
	@binary=$$($(DEMO_BINARY)); \
	echo "The model card's question with the right answer and with a wrong one."; \
	echo "The model is small and was trained only to find two kinds of mistakes in such word problems."; \
	scripts/stage.sh demo scripts/demo.sh "$$binary" $(DEMO_MODEL) $(DEMO_INPUT); \
	echo "The binary is $$binary; a real model is --model owner/name, or its folder."; \
	echo "From Python: pip install ./clients/python, and run your script with ASSAY_BINARY=$$binary"

demo-cluster: ## score through etcd and two replicas, and kill a shard meanwhile; takes MODEL or REWARD, INPUT, DEVICE, DTYPE, and FLAGS of assay score
	@scripts/deps.sh build demo; $(if $(filter cuda%,$(DEVICE)),$(USE_NVCC);) binary=$$($(DEMO_BINARY)); \
	scripts/demo-cluster.sh "$$binary" "$(or $(REWARD),$(MODEL),$(DEMO_MODEL))" "$(INPUT)" "$(DEVICE)" $(FLAGS)

test: ## run the quick tests, with golden scores and a killed rank; CRATE selects a crate, ONLY tests by name, and SUITE=all adds test-cluster
	@scripts/test.sh $(or $(SUITE),$(if $(CRATE)$(ONLY),all,quick)) $(ONLY)

##@ More demos

first-run: ## let GRPO hack a reward, repair it and promote it (6 GB to install)
	@scripts/deps.sh trl; binary=$$(scripts/stage.sh build $(BINARY)); scripts/first-run.sh "$$binary" $(DEMO_MODEL)

fit-demo: ## fit a reward head to a real language model with 300 real pairs
	@binary=$$(scripts/stage.sh build $(RELEASE_BINARY)); scripts/fit-demo.sh "$$binary"

curate-demo: ## filter a source of pairs with a trained model, and train with the rest
	@binary=$$(scripts/stage.sh build $(RELEASE_BINARY)); scripts/curate-demo.sh "$$binary" $(DEMO_MODEL)

demo-model: ## train the model of the demo again, in target/demo-model
	@binary=$$(scripts/stage.sh build $(RELEASE_BINARY)); demo/train.sh "$$binary" target/demo-model

##@ Build

deps: ## check for what the build needs, and install what is missing
	@scripts/deps.sh build

cuda: deps ## build the command for NVIDIA GPUs, and fetch nvcc if it is missing
	@deploy/cuda/build.sh

dist: ## write the wheels, an archive of the command and the chart to dist/
	@scripts/deps.sh wheel; deploy/wheel/dist.sh

images: ## build the container images (takes TARGETS=cpu, REGISTRY, FLAGS)
	@deploy/images/build.sh $(FLAGS)

docs: ## build the manual as a site in target/docs/site, and check its links
	@scripts/docs.sh site

clean: ## remove what was built
	@cargo clean

##@ While you change the code

fmt: ## format the code
	@cargo fmt --all

tidy: ## check the format, imports, the map of crates and links, in seconds
	@scripts/deps.sh build tidy
	@scripts/stage.sh tidy scripts/tidy.sh

check: tidy ## tidy, clippy, and the quick tests of crates changed since main, or SINCE
	@scripts/check.sh $(SINCE)

submit: tidy ## answer "will CI pass?" without the slow tests: tidy, lint and test
	@$(MAKE) --no-print-directory --keep-going --assume-old=tidy lint test

lint: tidy ## tidy, lints, licenses, and the CUDA kernels through nvcc
	@scripts/deps.sh build test lint
	@scripts/lint.sh

test-cluster: ## run the slow tests: faults, simulations, fake GPUs, training (takes ONLY)
	@scripts/test.sh cluster $(ONLY)

docs-reference: ## write docs/reference/generated from the sources
	@binary=$$(scripts/stage.sh build $(BINARY)); scripts/docs.sh reference "$$binary"

lines: ## count lines of code, tests apart (SINCE compares with a revision)
	@scripts/lines.py $(SINCE)

##@ More

help: ## list these targets
	@$(LIST) Makefile

help-all: ## also list the long tests (vLLM, Slurm, Ray, Kubernetes, ...) and benchmarks
	@$(LIST) $(MAKEFILE_LIST)

include tests/long.mk

# no target is a file
.PHONY: $(shell sed -n 's/^\([a-z0-9-]*\):.*/\1/p' $(MAKEFILE_LIST))
