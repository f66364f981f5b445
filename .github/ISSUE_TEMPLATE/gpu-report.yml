name: GPU report
description: Report how Assay ran on your GPU, whether it worked or not.
title: "GPU report: "
body:
  - type: markdown
    attributes:
      value: Run the notebook `tests/gpu/report.ipynb`. Its last cell prints the report, also after a failure.
  - type: dropdown
    id: result
    attributes:
      label: Result
      options:
        - Everything passed
        - The installation failed
        - Assay refused the GPU, crashed or hung
        - Scores were wrong
    validations:
      required: true
  - type: input
    id: machine
    attributes:
      label: Machine
      placeholder: Kaggle, two T4
    validations:
      required: true
  - type: textarea
    id: report
    attributes:
      label: Report
      description: >-
        The output of the last cell, or that of `assay check --device cuda` and of the command that failed.
        The notebook removes keys and user names, but read the text before you publish it.
      render: text
    validations:
      required: true
  - type: textarea
    id: details
    attributes:
      label: After a crash or a refusal
      description: >-
        After "the device is lost", the error of a run with `--tensor-parallel 1` and `CUDA_LAUNCH_BLOCKING=1`.
        If no algorithm of cuBLASLt passes, the output of `CUBLASLT_LOG_LEVEL=5 assay inspect MODEL --device cuda`.
      render: text
  - type: textarea
    id: changes
    attributes:
      label: Changes
      description: Flags or variables that you tried, and their effect. Attach the results of the GPU trial if you ran it.
