"""The chat templates of the installed TRL as policies. `make test-policies` runs these tests."""
