"""Checks that Assay counts the ranks of the real vLLM. `make test-engines` starts it with `--data-parallel-size 2`."""

import re

from vllm_guide import ANSWERS_BY_ASSAY, SCORE, check_equal, in_new_folder, run, write_rows


def main() -> None:
    with in_new_folder():
        write_rows()
        run(ANSWERS_BY_ASSAY)
        check_equal("two ranks", "scores")

        log = run(SCORE.replace("assay score", "assay score --log info"))
        assert re.search(r"the engine is ready.* data_parallel_size=2\b", log), log


if __name__ == "__main__":
    main()
