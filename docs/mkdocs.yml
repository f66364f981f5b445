# The site that `make docs` builds. scripts/docs.sh fills docs_dir.
site_name: Assay
docs_dir: ../target/docs/source
site_dir: ../target/docs/site
use_directory_urls: false
exclude_docs: "!.*"
# every guide and every page of the reference must be in `nav`
not_in_nav: |
  *.md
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
        docs/reference/glossary.md: docs/concepts.md
        docs/settings.md: docs/reference/generated/settings.md
        docs/tenants.md: docs/guide/tenants.md
        docs/trainers.md: docs/guide/trainers.md

nav:
  - README.md
  - docs/concepts.md
  - Guides:
      - docs/guide/install.md
      - docs/guide/serve.md
      - docs/guide/score.md
      - docs/guide/gpu.md
      - docs/guide/ray.md
      - docs/guide/slurm.md
      - docs/guide/cluster.md
      - docs/guide/kubernetes.md
      - docs/guide/rewards.md
      - docs/guide/parts.md
      - docs/guide/trainers.md
      - docs/guide/first-run.md
      - docs/guide/watch.md
      - docs/guide/weights.md
      - docs/guide/judges.md
      - docs/guide/reasoning.md
      - docs/guide/evaluate.md
      - docs/guide/train.md
      - docs/guide/tenants.md
      - docs/guide/checkpoints.md
      - docs/guide/adapters.md
      - docs/guide/cpu.md
      - docs/guide/long.md
      - docs/guide/agents.md
      - docs/guide/steps.md
      - docs/guide/rerank.md
      - docs/guide/clients.md
      - docs/guide/grpc.md
  - Reference:
      - docs/reference/models.md
      - docs/reference/rows.md
      - docs/reference/judges.md
      - docs/reference/api.md
      - docs/reference/evaluation.md
      - docs/reference/training.md
      - docs/reference/limits.md
      - docs/reference/tested.md
      - docs/reference/devices.md
      - docs/reference/cluster.md
      - docs/reference/kubernetes.md
      - docs/reference/weights.md
      - docs/reference/generated/commands.md
      - docs/reference/generated/settings.md
      - docs/reference/generated/environment.md
      - docs/reference/generated/columns.md
      - docs/reference/generated/fallbacks.md
      - docs/reference/generated/metrics.md
      - docs/reference/generated/chart.md
      - docs/reference/generated/python.md
  - Operations:
      - docs/runbook.md
      - docs/security.md
      - docs/upgrade.md
  - Internals:
      - docs/bench.md
      - docs/design/README.md
      - ARCHITECTURE.md
      - CONTRIBUTING.md
