"""Print results of huggingface_hub as JSON.

fetch REPO REVISION FILE...   downloads files and prints their paths
options                       prints the settings from the environment
"""

import json
import sys

from huggingface_hub import constants, get_token, hf_hub_download

command, *arguments = sys.argv[1:]
if command == "fetch":
    repo, revision, *files = arguments
    result = [hf_hub_download(repo, file, revision=revision) for file in files]
else:
    result = {
        "cache": constants.HF_HUB_CACHE,
        "offline": constants.HF_HUB_OFFLINE,
        "token": None if constants.HF_HUB_DISABLE_IMPLICIT_TOKEN else get_token(),
    }
print(json.dumps(result))
