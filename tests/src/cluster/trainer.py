"""A trainer that asks for rewards until its input ends: trainer.py MODEL GATEWAY... Prints a line for each step."""
import select
import sys

from assay_reward.trl import RewardFunction

PAUSE_SECONDS = 0.05

reward = RewardFunction(sys.argv[2:], model=sys.argv[1])
while True:
    is_last = bool(select.select([sys.stdin], [], [], PAUSE_SECONDS)[0])
    print(reward(["What is 1+1?"] * 2, ["2", "3"]), flush=True)
    if is_last:
        break
