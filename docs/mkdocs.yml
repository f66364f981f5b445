# The site that `make docs` builds. scripts/docs.sh fills docs_dir.
site_name: Assay
docs_dir: ../target/docs/source
site_dir: ../target/docs/site
use_directory_urls: false
exclude_docs: "!.*"
# every guide, concept and page of the reference must be in `nav`
not_in_nav: |
  *.md
  !/docs/concepts/*.md
  !/docs/guide/*.md
  !/docs/reference/**/*.md
validation: {omitted_files: warn, anchors: warn, unrecognized_links: warn}

theme:
  name: material
  font: false
  features: [content.code.copy, navigation.footer, navigation.sections, search.highlight]
markdown_extensions:
  - pymdownx.superfences
  - toc:
      permalink: true
      # the same anchors as on GitHub
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

plugins:
  - search
  # pages that earlier releases link to
  - redirects:
      redirect_maps:
        docs/cluster.md: docs/guide/cluster.md
        docs/curate.md: docs/guide/train.md
        docs/gpu.md: docs/guide/gpu.md
        docs/install.md: docs/guide/install.md
        docs/kubernetes.md: docs/guide/kubernetes.md
        docs/models.md: docs/reference/models.md
        docs/reference/adapters.md: docs/reference/models.md
        docs/reference/glossary.md: docs/concepts.md
        docs/reference/unsupported.md: docs/reference/limits.md
        docs/settings.md: docs/reference/generated/settings.md
        docs/tenants.md: docs/guide/tenants.md
        docs/trainers.md: docs/guide/trainers.md

# the groups of docs/README.md
nav:
  - README.md
  - Start:
      - docs/guide/install.md
      - docs/guide/serve.md
      - docs/guide/first-run.md
  - Concepts:
      - docs/concepts.md
      - docs/concepts/input.md
      - docs/concepts/fallback.md
      - docs/concepts/digests.md
  - Trainers:
      - docs/guide/trainers.md
      - docs/guide/trl.md
      - docs/guide/verl.md
      - docs/guide/openrlhf.md
  - RL:
      - docs/guide/rewards.md
      - docs/guide/parts.md
      - docs/guide/watch.md
      - docs/guide/judges.md
      - docs/guide/reasoning.md
      - docs/guide/weights.md
  - Score:
      - docs/guide/score.md
      - docs/guide/long.md
      - docs/guide/agents.md
      - docs/guide/steps.md
      - docs/guide/rerank.md
      - docs/guide/clients.md
      - docs/guide/grpc.md
  - Models:
      - docs/guide/checkpoints.md
      - docs/guide/adapters.md
      - docs/guide/evaluate.md
      - docs/guide/train.md
  - Deploy:
      - docs/guide/gpu.md
      - docs/guide/vllm.md
      - docs/guide/cpu.md
      - docs/guide/slurm.md
      - docs/guide/ray.md
      - docs/guide/cluster.md
      - docs/guide/kubernetes.md
  - Operate:
      - docs/runbook.md
      - docs/security.md
      - docs/guide/tenants.md
      - docs/upgrade.md
  - Formats:
      - docs/reference/models.md
      - docs/reference/rewards.md
      - docs/reference/rows.md
      - docs/reference/files.md
      - docs/reference/judges.md
      - docs/reference/api.md
      - docs/reference/evaluation.md
      - docs/reference/training.md
  - Behaviour:
      - docs/reference/limits.md
      - docs/reference/tenants.md
      - docs/reference/runs.md
      - docs/reference/tested.md
      - docs/reference/devices.md
      - docs/reference/engines.md
      - docs/reference/cluster.md
      - docs/reference/kubernetes.md
      - docs/reference/weights.md
      - docs/reference/releases.md
  - Names:
      - docs/reference/generated/commands.md
      - docs/reference/generated/settings.md
      - docs/reference/generated/environment.md
      - docs/reference/generated/keys.md
      - docs/reference/generated/api.md
      - docs/reference/generated/guesses.md
      - docs/reference/generated/columns.md
      - docs/reference/generated/fallbacks.md
      - docs/reference/generated/metrics.md
      - docs/reference/generated/chart.md
      - docs/reference/generated/python.md
  - Internals:
      - docs/bench.md
      - docs/design/README.md
      - ARCHITECTURE.md
      - CONTRIBUTING.md
