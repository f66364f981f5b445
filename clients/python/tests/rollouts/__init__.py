"""Real samples of a base model, sent through the reward code of trainers to a cluster: `make test-rollouts`."""
